//! Converts the errors of the node's input store, which holds jobs' data, code and weights, to gRPC
//! statuses.

use convoy_client::inputs::TransferError;
use convoy_inputs::InputError;
use tonic::Status;

use crate::errors::error_text;

pub(super) fn invalid(error: impl ToString) -> Status {
    Status::invalid_argument(error.to_string())
}

pub(super) fn input_status(error: InputError) -> Status {
    error_status(error.into())
}

pub(super) fn error_status(error: anyhow::Error) -> Status {
    if error
        .downcast_ref()
        .is_some_and(InputError::is_out_of_space)
    {
        return Status::resource_exhausted(error.to_string());
    }
    Status::failed_precondition(error_text(&error))
}

pub(super) fn transfer_status(error: TransferError) -> Status {
    match error {
        TransferError::Local(error) => input_status(error),
        TransferError::Unreachable(_)
        | TransferError::Busy
        | TransferError::NoSpace(_)
        | TransferError::Rejected(_) => Status::unavailable(error.to_string()),
    }
}
