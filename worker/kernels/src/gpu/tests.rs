//! Compiles the kernels with a real NVRTC, and runs their source on the GPU stand-in. The engines'
//! tests compare them with the plain paths.
#![expect(unsafe_code, reason = "the kernels take addresses")]

use std::path::PathBuf;
use std::process::Command;

use bytemuck::Pod;
use convoy_gpu_stand_in::driver::{self, DeviceMemory, run_kernel};
use cudarc::driver::result;
use half::{bf16, f16};

use super::nvrtc::Nvrtc;
use super::source::Source;
use super::*;
use crate::cpu::{self, Rounding};

/// Those that torch 2.11 for CUDA 13 runs on.
const ARCHITECTURES: [i32; 8] = [75, 80, 86, 90, 89, 100, 103, 120];
const DTYPES: [Dtype; 4] = [Dtype::F32, Dtype::F16, Dtype::Bf16, Dtype::F64];
const LENGTHS: [usize; 8] = [0, 1, 33, 4_095, 4_096, 4_097, 8_192, 9_001];
const LIMIT: f32 = 1_000.0;
/// What lies around the sums, and must stay.
const GUARD: i32 = 0x5a5a_5a5a;

fn torch_libraries() -> Option<PathBuf> {
    let python = std::env::var_os("CONVOY_PYTHON").unwrap_or_else(|| "python3".into());
    let script = "import importlib.util; print(importlib.util.find_spec('torch').origin)";
    let output = Command::new(python).args(["-c", script]).output().ok()?;
    let module = PathBuf::from(String::from_utf8(output.stdout).ok()?);
    let libraries = module.parent()?.join("lib");
    let has_cuda = libraries.join("libtorch_cuda.so").exists();
    has_cuda.then_some(libraries)
}

fn find_nvrtc() -> Option<Nvrtc> {
    let Some(libraries) = torch_libraries() else {
        convoy_skip::report_skipped("set CONVOY_PYTHON to a Python with torch for CUDA 13");
        return None;
    };
    Some(Nvrtc::beside(Some(&libraries)).unwrap())
}

/// The architectures take turns with the sources, so that 75 and 90 get the last.
fn assert_compiles<const N: usize>(sources: &[Source<N>]) {
    let Some(nvrtc) = find_nvrtc() else {
        return;
    };
    let turns = sources.iter().rev().cycle();
    for (architecture, source) in ARCHITECTURES.into_iter().zip(turns) {
        let cubin = nvrtc.compile(source.text, architecture).unwrap();
        assert!(cubin.starts_with(b"\x7fELF"), "sm_{architecture}");
        for name in source.names {
            let symbol = format!("\0{}\0", name.to_str().unwrap());
            assert!(
                String::from_utf8_lossy(&cubin).contains(&symbol),
                "{name:?}"
            );
        }
    }
}

#[test]
fn sums_compile_for_every_supported_architecture() {
    assert_compiles(std::slice::from_ref(&sums::SOURCE));
}

#[test]
fn batch_norm_compiles_for_every_supported_architecture() {
    assert_compiles(&norm::SOURCES);
}

#[test]
fn unknown_architecture_is_reported_with_the_cure() {
    let Some(nvrtc) = find_nvrtc() else {
        return;
    };
    let error = nvrtc.compile(sums::SOURCE.text, 11).unwrap_err();
    let message = error.to_string();
    for phrase in ["sm_11", "gpu-architecture", "without CONVOY_GPU_KERNELS=1"] {
        assert!(message.contains(phrase), "{message}");
    }
}

fn upload<T: Pod>(values: &[T]) -> DeviceMemory {
    let memory = DeviceMemory::new(&vec![0; size_of_val(values) / 8 + 1]);
    let write = |buffer: &mut [T]| buffer.copy_from_slice(values);
    run_kernel(memory.address(), values.len(), write);
    memory
}

fn download<T: Pod>(memory: &DeviceMemory, length: usize) -> Vec<T> {
    bytemuck::cast_slice(&memory.read())[..length].to_vec()
}

/// Returns the value's bytes in `dtype`, and what it is rounded to.
fn encode(value: f32, dtype: Dtype) -> (Vec<u8>, f32) {
    let (half, bfloat) = (f16::from_f32(value), bf16::from_f32(value));
    match dtype {
        Dtype::F32 => (value.to_ne_bytes().into(), value),
        Dtype::F16 => (half.to_ne_bytes().into(), half.to_f32()),
        Dtype::Bf16 => (bfloat.to_ne_bytes().into(), bfloat.to_f32()),
        Dtype::F64 => (f64::from(value).to_ne_bytes().into(), value),
    }
}

/// A part, and what the CPU computes for it.
struct Case {
    part: Part,
    scale: f32,
    magnitude: f32,
    /// With guards on both sides.
    expected: Vec<i32>,
    sums: DeviceMemory,
    _gradient: DeviceMemory,
}

impl Case {
    /// Goes through all lengths, types and alignments. The gradient is added twice.
    fn new(index: usize) -> Self {
        let length = LENGTHS[index % 8];
        let dtype = DTYPES[index / 8 % 4];
        let (gradient_offset, sums_offset) = [(0, 4), (1, 4), (0, 3), (2, 1), (0, 4)][index / 32];
        let is_absent = index % 13 == 12;
        let scale = [4.0, 0.5, 2f32.powi(24)][index % 3];
        let extreme = [f32::INFINITY, f32::NEG_INFINITY, -0.0, 3e-7, -600.0][index % 5];
        let value = |position: usize| match position % 1_000 {
            7 => extreme,
            _ => ((position * 37 + index) % 5_001) as f32 / 8.0 - 312.5,
        };
        let encoded = (0..length).map(|position| encode(value(position), dtype));
        let (bytes, mut values): (Vec<_>, Vec<_>) = encoded.unzip();
        if is_absent {
            values.fill(0.0);
        }
        let padding = vec![0; gradient_offset * encode(0.0, dtype).0.len()];
        let gradient = upload(&[padding.clone(), bytes.concat()].concat());
        let mut expected = vec![GUARD; sums_offset + length + 4];
        let sums = upload(&expected);
        let own = &mut expected[sums_offset..sums_offset + length];
        let limit = LIMIT;
        cpu::add_gradient(&values, own, Some(Rounding { scale, limit }), true);
        let magnitude = cpu::add_gradient(&values, own, Some(Rounding { scale, limit }), false);
        let floats = gradient.address() + padding.len() as u64;
        let part = Part {
            floats: if is_absent { 0 } else { floats },
            dtype,
            sums: sums.address() + 4 * sums_offset as u64,
            length: length as u64,
        };
        Self {
            part,
            scale,
            magnitude,
            expected,
            sums,
            _gradient: gradient,
        }
    }

    fn check(&self) {
        let actual: Vec<i32> = download(&self.sums, self.expected.len());
        assert!(actual == self.expected, "{:?}", self.part);
    }
}

#[test]
fn kernels_give_the_bits_of_the_cpu_for_any_length_type_and_alignment() {
    driver::install();
    let kernels = SumKernels::load(0).unwrap();
    let mut cases = Vec::from_iter((0..160).map(Case::new));
    let mut parts = Vec::from_iter(cases.iter().map(|case| case.part));
    let scales = upload(&Vec::from_iter(cases.iter().map(|case| case.scale)));
    let magnitudes = upload(&vec![0f32; cases.len()]);
    for is_first in [true, false] {
        let addition = Addition {
            scales: scales.address(),
            magnitudes: is_first.then(|| magnitudes.address()),
            limit: LIMIT,
            is_first,
        };
        // SAFETY: the cases own the memory.
        unsafe { kernels.add_gradients(Stream::DEFAULT, &parts, addition) }.unwrap();
    }
    cases.iter().for_each(Case::check);
    let expected = Vec::from_iter(cases.iter().map(|case| case.magnitude));
    assert_eq!(download::<f32>(&magnitudes, cases.len()), expected);

    for (part, case) in parts.iter_mut().zip(&mut cases) {
        (part.floats, part.dtype) = (part.sums, Dtype::F32);
        let start = (part.sums - case.sums.address()) as usize / 4;
        let own = &mut case.expected[start..start + part.length as usize];
        cpu::to_floats(own, 1.0 / case.scale);
    }
    // SAFETY: the cases own the memory.
    unsafe { kernels.divide_sums(Stream::DEFAULT, &parts, scales.address()) }.unwrap();
    cases.iter().for_each(Case::check);
    assert_eq!(result::ctx::get_current().unwrap(), None);
}
