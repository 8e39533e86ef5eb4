//! Lets peers and the agent notice at once when this worker is killed.
//!
//! Linux frees a dying process's memory before it closes the sockets and notifies the parent. With
//! PyTorch loaded, that takes longer than the rest of a recovery. So an idle helper process shares
//! the worker's address space, but not its files, and exits after the worker. The memory is then
//! freed when the helper exits, and no longer delays the worker's exit.
#![expect(
    unsafe_code,
    reason = "only clone(2) makes a process that shares its parent's memory"
)]

use std::ffi::{c_int, c_void};
use std::{io, ptr};

use convoy_process::python::TEARDOWN_PROCESS_NAME;

/// The helper's stack size; far more than its few system calls need.
const STACK_BYTES: usize = 64 << 10;
/// Lowers the helper's priority, so that the recovery of other workers goes first. It stays high
/// enough for a busy node to free the memory soon.
const NICENESS: c_int = 10;

/// Starts the helper. Call before any socket is opened, since the helper inherits open files.
pub(crate) fn defer() -> io::Result<()> {
    let stack = Vec::leak(vec![0_u128; STACK_BYTES / size_of::<u128>()]);
    let top = stack.as_mut_ptr_range().end.cast();
    let worker = ptr::without_provenance_mut(std::process::id() as usize);
    // SAFETY: the stack is aligned and never freed, and `outlive` writes to no other memory.
    // Without an exit signal in the flags, a script that waits for its children won't see it.
    match unsafe { libc::clone(outlive, top, libc::CLONE_VM, worker) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

/// The helper's main function. Returns when the process with the pid `worker` has ended.
extern "C" fn outlive(worker: *mut c_void) -> c_int {
    let (all_signals, none) = (&u64::MAX, ptr::null::<c_void>());
    // SAFETY: the pointers are valid for these calls. They are plain system calls, because this
    // process shares the thread-local state of the thread that started it.
    unsafe {
        libc::syscall(
            libc::SYS_rt_sigprocmask,
            libc::SIG_BLOCK,
            all_signals,
            none,
            size_of::<u64>(),
        );
        libc::prctl(libc::PR_SET_NAME, TEARDOWN_PROCESS_NAME.as_ptr());
        libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGHUP as libc::c_ulong);
        libc::nice(NICENESS);
        // The parent-death signal also arrives when just one of the worker's threads ends, so check
        // that the whole process is gone.
        while libc::getppid() as usize == worker.addr() {
            libc::syscall(
                libc::SYS_rt_sigtimedwait,
                all_signals,
                none,
                none,
                size_of::<u64>(),
            );
        }
    }
    0
}
