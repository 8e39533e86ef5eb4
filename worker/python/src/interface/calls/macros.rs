//! Turns the declarations of `calls` into Rust functions, and into lists of their Python names.

/// The declared type of a result, or `()`.
macro_rules! result_type {
    () => {
        ()
    };
    ($result:ty) => {
        $result
    };
}

/// Ignores the `None` that a Python function without a declared result returns.
macro_rules! convert_result {
    ($call:expr) => {
        $call.map(|_: Option<Object>| ())
    };
    ($call:expr, $result:ty) => {
        $call
    };
}

/// Declares types that each hold one kind of Python object.
macro_rules! handles {
    ($($(#[$doc:meta])* $name:ident,)*) => {$(
        $(#[$doc])*
        #[derive(FromPyObject, IntoPyObject, IntoPyObjectRef)]
        pub(crate) struct $name(Object);
    )*};
}

/// Declares the functions of Python modules, and lists them in `FUNCTIONS`.
macro_rules! functions {
    ($(mod $module:literal {
        $(fn $name:ident($($parameter:ident: $kind:ty),* $(,)?) $(-> $result:ty)?;)*
    })*) => {
        pub(super) const FUNCTIONS: &[PythonName] = &[$($(
            PythonName::function($module, stringify!($name), &[$(stringify!($parameter)),*]),
        )*)*];

        $($(
            pub(crate) fn $name(
                $($parameter: $kind),*
            ) -> Result<result_type!($($result)?), EngineError> {
                let function = PythonName::attribute($module, stringify!($name));
                convert_result!(call_function(&function, ($($parameter,)*)) $(, $result)?)
            }
        )*)*
    };
}

/// Declares the methods of Python classes on their handles, and lists them in `METHODS`.
macro_rules! methods {
    ($(impl $handle:ident as $class:literal {
        $(fn $name:ident($($parameter:ident: $kind:ty),* $(,)?) $(-> $result:ty)?;)*
    })*) => {
        pub(super) const METHODS: &[PythonName] = &[$($(
            PythonName::function($class, stringify!($name), &[$(stringify!($parameter)),*]),
        )*)*];

        $(impl $handle {$(
            pub(crate) fn $name(
                &self,
                $($parameter: $kind),*
            ) -> Result<result_type!($($result)?), EngineError> {
                let name = stringify!($name);
                convert_result!(call_method(&self.0, name, ($($parameter,)*)) $(, $result)?)
            }
        )*})*
    };
}

pub(super) use {convert_result, functions, handles, methods, result_type};
