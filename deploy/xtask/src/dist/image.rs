//! Builds a container image as an OCI archive, without a container engine or a base image. It holds
//! the binaries, libtorch, uv, and the system libraries of this machine that they load.
//!
//! <https://github.com/opencontainers/image-spec/blob/main/image-layout.md>

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use convoy_setup::commands;
use convoy_setup::staging::Staging;
use serde_json::{Value, json};

use super::{SUMMARY, VERSION, strip, write};
use crate::workspace::binaries;

/// The user and group id. Must match `deploy/Containerfile` and the `fsGroup` of the Helm chart.
const USER: u32 = 65_532;
const MEDIA_TYPE_PREFIX: &str = "application/vnd.oci.image";
const PACKAGES_DIR: &str = "opt";
const CERTIFICATES: &str = "/etc/ssl/certs/ca-certificates.crt";
/// uv finds the system's libc through it, and the programs of packages start with it.
const SHELL: &str = "/bin/sh";
/// Loaded at run time by glibc, by wheels, or by the NVIDIA driver that is mounted into the
/// container. They lie beside libc.
const EXTRA_LIBRARIES: [&str; 5] = [
    "libdl.so.2",
    "libpthread.so.0",
    "librt.so.1",
    "libutil.so.1",
    "libz.so.1",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Variant {
    Cpu,
    /// With the CUDA and NCCL of PyTorch: about 4 GB.
    Cuda,
}

/// The contents of an image.
pub(crate) struct Image<'a> {
    pub(crate) variant: Variant,
    /// The folder that holds the Convoy binaries.
    pub(crate) programs: &'a Path,
    /// The `torch` package folder. Its NVIDIA dependencies are in the sibling folder `nvidia`.
    pub(crate) torch: &'a Path,
    /// The program uv, which downloads a Python for jobs that bring their packages.
    pub(crate) uv: &'a Path,
}

impl Image<'_> {
    /// Writes the archive into `out`, and returns its path.
    pub(crate) fn pack(&self, out: &Path) -> Result<PathBuf> {
        let tag = format!("{VERSION}-{}", format!("{:?}", self.variant).to_lowercase());
        let archive = out.join(format!("convoy-{tag}.oci.tar"));
        let staging = Staging::new(&archive)?;
        let (runtime, programs_layer) = (
            staging.subfolder("runtime")?,
            staging.subfolder("programs")?,
        );
        let layout = staging.subfolder("layout")?;
        fs::create_dir_all(programs_layer.join("usr/local/bin"))?;
        for program in binaries() {
            strip(
                &self.programs.join(program),
                &programs_layer.join("usr/local/bin").join(program),
            )?;
        }
        self.lay_out_runtime(&runtime)?;
        // Two layers, so that an upgrade transfers only the small one.
        let layer = |tree: &PathBuf| write_blob(&layout, "layer.v1.tar", |file| tar(tree, file));
        let layers = [layer(&runtime)?, layer(&programs_layer)?];
        let json_blob =
            |kind, value: Value| write_blob(&layout, kind, |file| write(file, &value.to_string()));
        let config = json_blob("config.v1+json", configuration(&layers))?;
        let media_type = format!("{MEDIA_TYPE_PREFIX}.manifest.v1+json");
        let manifest = json!({"schemaVersion": 2, "mediaType": media_type, "config": config, "layers": layers});
        let mut manifest = json_blob("manifest.v1+json", manifest)?;
        manifest["annotations"] = json!({
            "org.opencontainers.image.ref.name": tag,
            "io.containerd.image.name": format!("docker.io/library/convoy:{tag}"),
        });
        write(
            &layout.join("index.json"),
            &json!({"schemaVersion": 2, "manifests": [manifest]}).to_string(),
        )?;
        write(
            &layout.join("oci-layout"),
            r#"{"imageLayoutVersion":"1.0.0"}"#,
        )?;
        let packed = staging.subfolder("packed")?.join("image.tar");
        tar(&layout, &packed)?;
        fs::rename(packed, &archive)?;
        Ok(archive)
    }

    /// Stages libtorch and the system files in `tree` as symlinks, which `tar` follows.
    fn lay_out_runtime(&self, tree: &Path) -> Result<()> {
        let link = |from: &Path, to: &Path| {
            let to = tree.join(to.strip_prefix("/").unwrap_or(to));
            let result = fs::create_dir_all(to.with_file_name(""))
                .and_then(|()| symlink(fs::canonicalize(from)?, to));
            result.with_context(|| format!("cannot put {} into the image", from.display()))
        };
        let (torch, packages) = (self.torch.canonicalize()?, Path::new(PACKAGES_DIR));
        for part in ["lib", "version.py"] {
            link(&torch.join(part), &packages.join("torch").join(part))?;
        }
        // Collect all programs and libraries, so that the system libraries that they load can be
        // added below.
        let mut binaries = Vec::from_iter(binaries().map(|program| self.programs.join(program)));
        for (program, destination) in [(self.uv, "/usr/local/bin/uv"), (Path::new(SHELL), SHELL)] {
            link(program, Path::new(destination))?;
            binaries.push(program.to_owned());
        }
        // The CPU image needs two NVIDIA packages too, unless libtorch was built without CUDA.
        let nvidia = fs::read_dir(torch.with_file_name("nvidia"));
        for package in nvidia.into_iter().flatten().flatten() {
            let (libraries, destination) = (package.path().join("lib"), packages.join("nvidia"));
            if libraries.is_dir() {
                link(
                    &libraries,
                    &destination.join(package.file_name()).join("lib"),
                )?;
                let files = fs::read_dir(libraries)?.flatten().map(|file| file.path());
                binaries.extend(files.filter(|file| file.to_string_lossy().contains(".so")));
            }
        }
        for file in system_libraries(&binaries, &torch)?
            .into_iter()
            .chain([CERTIFICATES.into()])
        {
            link(&file, &file)?;
        }
        write(
            &tree.join("etc/passwd"),
            &format!("root:x:0:0::/root:\nconvoy:x:{USER}:{USER}::/work:\n"),
        )?;
        write(
            &tree.join("etc/group"),
            &format!("root:x:0:\nconvoy:x:{USER}:\n"),
        )?;
        // Root owns all files, so make these folders world-writable, like /tmp.
        for folder in ["tmp", "work"].map(|folder| tree.join(folder)) {
            fs::create_dir_all(&folder)?;
            fs::set_permissions(folder, Permissions::from_mode(0o1777))?;
        }
        Ok(())
    }
}

/// Returns the shared libraries that `files` load from outside the parent folder of `torch`.
fn system_libraries(files: &[PathBuf], torch: &Path) -> Result<BTreeSet<PathBuf>> {
    let mut ldd = Command::new("ldd");
    ldd.args(files).env("LD_LIBRARY_PATH", torch.join("lib"));
    let output = commands::capture(&mut ldd, "listing the libraries")?;
    let packages = torch.with_file_name("");
    // ldd prints `<tab>NAME => PATH (ADDRESS)`, or `<tab>PATH (ADDRESS)` for the dynamic loader.
    let paths = output.lines().filter_map(|line| {
        let (resolved, _address) = line.strip_prefix('\t')?.rsplit_once(" (")?;
        Some(PathBuf::from(
            resolved
                .split_once(" => ")
                .map_or(resolved, |(_, path)| path),
        ))
    });
    let is_system = |path: &PathBuf| {
        path.is_absolute()
            && path
                .canonicalize()
                .is_ok_and(|real| !real.starts_with(&packages))
    };
    let mut resolved = BTreeSet::from_iter(paths.filter(is_system));
    let libc = resolved
        .iter()
        .find(|path| path.ends_with("libc.so.6"))
        .cloned();
    let libc = libc.context("ldd did not list libc.so.6 for Convoy's binaries")?;
    resolved.extend(EXTRA_LIBRARIES.map(|part| libc.with_file_name(part)));
    Ok(resolved)
}

/// The OCI image configuration, given the descriptors of the layers.
fn configuration(layers: &[Value]) -> Value {
    json!({
        "architecture": "amd64",
        "os": "linux",
        "config": {
            "User": format!("{USER}:{USER}"),
            "Entrypoint": ["convoy"],
            "WorkingDir": "/work",
            "Env": [
                "PATH=/usr/local/bin:/bin",
                format!("CONVOY_LIBTORCH=/{PACKAGES_DIR}/torch"),
                "NVIDIA_DRIVER_CAPABILITIES=compute,utility",
                // GKE mounts the driver here, and leaves the search path to the image.
                "LD_LIBRARY_PATH=/usr/local/nvidia/lib64",
            ],
            "Labels": {
                "org.opencontainers.image.description": SUMMARY,
                "org.opencontainers.image.version": VERSION,
            },
        },
        // The layers are uncompressed, so their diff ids equal their digests.
        "rootfs": {"type": "layers", "diff_ids": Vec::from_iter(layers.iter().map(|layer| &layer["digest"]))},
    })
}

/// Lets `fill` write a file, stores it as a blob named by its hash, and returns its OCI descriptor.
fn write_blob(layout: &Path, kind: &str, fill: impl FnOnce(&Path) -> Result<()>) -> Result<Value> {
    let (blobs, file) = (layout.join("blobs/sha256"), layout.join("new"));
    fs::create_dir_all(&blobs)?;
    fill(&file)?;
    let line = commands::capture(
        Command::new("sha256sum").arg("--zero").arg(&file),
        "sha256sum",
    )?;
    let (hash, size) = (
        line.split(' ').next().unwrap_or_default(),
        fs::metadata(&file)?.len(),
    );
    fs::rename(file, blobs.join(hash))?;
    Ok(
        json!({"mediaType": format!("{MEDIA_TYPE_PREFIX}.{kind}"), "digest": format!("sha256:{hash}"), "size": size}),
    )
}

/// Creates a reproducible tar archive of `tree`.
fn tar(tree: &Path, file: &Path) -> Result<()> {
    let mut names = Vec::from_iter(fs::read_dir(tree)?.flatten().map(|entry| entry.file_name()));
    names.sort();
    let mut tar = Command::new("tar");
    tar.args([
        "--create",
        "--dereference",
        "--sort=name",
        "--mtime=@0",
        "--mode=a+rX",
    ])
    .args(["--owner=0", "--group=0", "--numeric-owner", "--file"])
    .args([file, Path::new("--directory"), tree])
    .args(names);
    commands::capture(&mut tar, "packing the image").map(drop)
}
