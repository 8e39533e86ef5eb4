//! The only way from Rust to the embedded Python package `convoy_worker`. [`calls`] declares each
//! function and method with its types, and [`records`] the results that have named fields.
//!
//! Every declared name is in [`python_names`], which a test compares with the package. The other
//! direction is `native`, with its stub `convoy_native.pyi`.

pub(crate) mod calls;
pub(crate) mod records;

use std::collections::BTreeMap;
use std::ffi::CString;

use convoy_common::diagnostic::Diagnostic;
use convoy_engine::EngineError;
use convoy_step::reduce::ReduceError;
use pyo3::call::PyCallArgs;
use pyo3::conversion::FromPyObjectOwned;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use crate::link::GroupBroken;

/// The name and the source of each module of the package. `build.rs` lists them.
const SOURCES: &[(&str, &str)] = &include!(concat!(env!("OUT_DIR"), "/modules.rs"));

/// A Python object that Rust only passes on.
pub(crate) type Object = Py<PyAny>;

/// Something in the package that Rust uses by name.
struct PythonName {
    /// A module or a class, relative to `convoy_worker`.
    owner: &'static str,
    name: &'static str,
    /// `None` for a field or a class, which Rust does not call.
    parameters: Option<&'static [&'static str]>,
}

// These are used where no `EngineError` can be returned, so they are not in `calls`.
const PREPARE: PythonName = PythonName::function("process.lifecycle", "prepare", &[]);
const EXIT: PythonName = PythonName::function("process.lifecycle", "exit_quickly", &["code"]);
const CLASSIFY: PythonName = PythonName::function("process.errors", "classify", &["error"]);
const DIAGNOSTIC_JSON: PythonName =
    PythonName::function("process.errors.ConvoyError", "diagnostic_json", &[]);
const SCRIPT_ERROR: PythonName = PythonName::attribute("process.errors", "ScriptError");
const STATE_MISMATCH: PythonName = PythonName::attribute("process.errors", "StateMismatch");

impl PythonName {
    const fn function(
        owner: &'static str,
        name: &'static str,
        parameters: &'static [&'static str],
    ) -> Self {
        Self {
            owner,
            name,
            parameters: Some(parameters),
        }
    }

    const fn attribute(owner: &'static str, name: &'static str) -> Self {
        Self {
            owner,
            name,
            parameters: None,
        }
    }

    /// Imports the module `owner`, and returns its attribute.
    fn import<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        py.import(format!("convoy_worker.{}", self.owner))?
            .getattr(self.name)
    }
}

/// Returns the owner, the name and the parameters of all that Rust uses in the package.
#[pyfunction]
pub(crate) fn python_names() -> Vec<(&'static str, &'static str, Option<&'static [&'static str]>)> {
    let own = &[
        PREPARE,
        EXIT,
        CLASSIFY,
        DIAGNOSTIC_JSON,
        SCRIPT_ERROR,
        STATE_MISMATCH,
    ];
    let names = [own, calls::FUNCTIONS, calls::METHODS, records::FIELDS];
    let names = names.into_iter().flatten();
    Vec::from_iter(names.map(|name| (name.owner, name.name, name.parameters)))
}

/// Makes the package and `native` importable.
#[pyfunction(pass_module)]
pub(crate) fn install_package(native: &Bound<'_, PyModule>) -> PyResult<()> {
    let py = native.py();
    let code = CString::new(include_str!("../importer.py"))?;
    let importer = PyModule::from_code(py, &code, c"<convoy_worker>", c"convoy_importer")?;
    let sources = BTreeMap::from_iter(SOURCES.iter().copied());
    importer.call_method1("install", (native, sources))?;
    Ok(())
}

pub(crate) fn prepare_process(py: Python<'_>) -> PyResult<()> {
    PREPARE.import(py)?.call0().map(drop)
}

/// Ends the process. Returns only if that fails.
pub(crate) fn exit(py: Python<'_>, code: u8) -> PyResult<()> {
    EXIT.import(py)?.call1((code,)).map(drop)
}

/// Runs `work` with the GIL.
pub(crate) fn with_python<T>(
    work: impl FnOnce(Python<'_>) -> PyResult<T>,
) -> Result<T, EngineError> {
    Python::attach(|py| {
        work(py)
            .map_err(|error| classify(py, &error).unwrap_or_else(|why| unclassified(&error, &why)))
    })
}

fn call_function<T>(
    function: &PythonName,
    arguments: impl for<'py> PyCallArgs<'py>,
) -> Result<T, EngineError>
where
    T: for<'py> FromPyObjectOwned<'py>,
{
    with_python(|py| {
        function
            .import(py)?
            .call1(arguments)?
            .extract()
            .map_err(Into::into)
    })
}

fn call_method<T>(
    object: &Object,
    name: &str,
    arguments: impl for<'py> PyCallArgs<'py>,
) -> Result<T, EngineError>
where
    T: for<'py> FromPyObjectOwned<'py>,
{
    with_python(|py| {
        object
            .bind(py)
            .call_method1(name, arguments)?
            .extract()
            .map_err(Into::into)
    })
}

/// Converts a Python exception to the `EngineError` that says who is at fault.
fn classify(py: Python<'_>, error: &PyErr) -> PyResult<EngineError> {
    if error.is_instance_of::<GroupBroken>(py) {
        return Ok(ReduceError(error.value(py).to_string()).into());
    }
    let exception = error.clone_ref(py).into_value(py);
    let classified = CLASSIFY.import(py)?.call1((exception,))?;
    let json: String = classified.call_method0(DIAGNOSTIC_JSON.name)?.extract()?;
    let diagnostic = serde_json::from_str(&json)
        .map(Diagnostic::truncated)
        .map_err(|error| PyValueError::new_err(error.to_string()))?;
    if let Some(assertion) = convoy_runtime::kernel_assertions::find(Some(&diagnostic)) {
        return Ok(assertion);
    }
    if classified.is_instance(&STATE_MISMATCH.import(py)?)? {
        return Ok(EngineError::Restore(diagnostic));
    }
    if classified.is_instance(&SCRIPT_ERROR.import(py)?)? {
        return Ok(EngineError::Script(diagnostic));
    }
    Ok(EngineError::Fatal(diagnostic))
}

/// The error for an exception on which [`classify`] failed with `why`.
fn unclassified(error: &PyErr, why: &PyErr) -> EngineError {
    let bug = Diagnostic::bug(format_args!("cannot describe the exception {error}"));
    EngineError::Fatal(bug.cause(why).truncated())
}
