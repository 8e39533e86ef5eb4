//! Loads the embedded Python package `convoy_worker` into the interpreter, and provides helpers
//! that call it and convert its exceptions to `EngineError`.

use std::collections::BTreeMap;
use std::ffi::CString;

use convoy_engine::EngineError;
use pyo3::call::PyCallArgs;
use pyo3::conversion::FromPyObjectOwned;
use pyo3::prelude::*;

/// The name and the source of each module of the package. `build.rs` lists them.
const SOURCES: &[(&str, &str)] = &include!(concat!(env!("OUT_DIR"), "/modules.rs"));

/// Makes the package and `native` importable, and prepares the process.
pub(crate) fn install_package(native: &Bound<'_, PyModule>) -> PyResult<()> {
    let py = native.py();
    let code = CString::new(include_str!("../importer.py"))?;
    let importer = PyModule::from_code(py, &code, c"<convoy_worker>", c"convoy_importer")?;
    let sources = BTreeMap::from_iter(SOURCES.iter().copied());
    importer.call_method1("install", (native, sources))?;
    py.import("convoy_worker.process.lifecycle")?
        .call_method0("prepare")?;
    Ok(())
}

/// Any Python object.
pub(crate) type Object = Py<PyAny>;

/// Imports a module of the package.
pub(crate) fn module(name: &str) -> Result<Object, EngineError> {
    with_python(|py| {
        Ok(py
            .import(format!("convoy_worker.{name}"))?
            .into_any()
            .unbind())
    })
}

/// Calls the method at a dotted `path` below `object`, and converts its result.
pub(crate) fn call<T>(
    object: &Object,
    path: &str,
    arguments: impl for<'py> PyCallArgs<'py>,
) -> Result<T, EngineError>
where
    T: for<'py> FromPyObjectOwned<'py>,
{
    with_python(|py| {
        let start = object.bind(py).clone();
        let method = path
            .split('.')
            .try_fold(start, |owner, name| owner.getattr(name))?;
        method.call1(arguments)?.extract().map_err(Into::into)
    })
}

/// Like [`call`], for a method without a result.
pub(crate) fn invoke(
    object: &Object,
    path: &str,
    arguments: impl for<'py> PyCallArgs<'py>,
) -> Result<(), EngineError> {
    call::<Option<Object>>(object, path, arguments).map(drop)
}

/// Runs `work` with the GIL.
pub(crate) fn with_python<T>(
    work: impl FnOnce(Python<'_>) -> PyResult<T>,
) -> Result<T, EngineError> {
    Python::attach(|py| {
        work(py).map_err(|error| classify(py, &error).unwrap_or_else(|_| EngineError::fatal(error)))
    })
}

/// Converts a Python exception to the `EngineError` that says who is at fault.
fn classify(py: Python<'_>, error: &PyErr) -> PyResult<EngineError> {
    if error.is_instance_of::<crate::link::GroupBroken>(py) {
        return Ok(convoy_step::reduce::ReduceError(error.value(py).to_string()).into());
    }
    let exception = error.clone_ref(py).into_value(py);
    let classified = py
        .import("convoy_worker.process.errors")?
        .call_method1("classify", (exception,))?;
    let message = classified.to_string();
    Ok(match classified.get_type().name()?.to_str()? {
        "ScriptError" => EngineError::Script(message),
        "StateMismatch" => EngineError::Restore(message),
        _ => EngineError::Fatal(message),
    })
}
