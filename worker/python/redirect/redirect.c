// A library that is preloaded (LD_PRELOAD) into a Python worker and the programs that it starts.
//
// When a job is submitted, Convoy pins its code folder: it takes a snapshot of the files. This
// library redirects reads of such a file from its original path to the pinned copy, so that later
// edits don't affect the job. Writes, and all other files, are left alone, but writes can be logged.
// A standby may not write at all.
//
// The wrappers get their symbol names from asm labels instead of being declared under those names,
// because the declarations in glibc's headers differ between versions.

#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <sys/sendfile.h>
#include <sys/socket.h>

#include "standby.h"

// Defines the function `name`, whose body calls the wrapped one as `next`.
#define WRAP(Result, name, parameters, ...)                 \
    Result wrap_##name parameters __asm__(#name);           \
    Result wrap_##name parameters {                         \
        static Result(*_Atomic next) parameters;            \
        if (!next) next = dlsym(RTLD_NEXT, #name);          \
        __VA_ARGS__                                         \
    }

// Opening

static bool only_reads(int flags) { return (flags & (O_ACCMODE | O_TRUNC | O_EXCL)) == O_RDONLY; }

// Recreates a deleted original from its copy. A file that is read and written through one
// descriptor, as SQLite does, must be opened at its original path.
static void restore_original(const Entry *entry) {
    int saved = errno;
    int from = syscall(SYS_openat, AT_FDCWD, text(entry->copy), O_RDONLY | O_CLOEXEC);
    int flags = O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC;
    int to = from < 0 ? -1 : syscall(SYS_openat, AT_FDCWD, text(entry->original), flags, 0666);
    ssize_t sent = 0;
    while (to >= 0 && (sent = sendfile(to, from, NULL, 1 << 30)) > 0) continue;
    if (sent < 0) syscall(SYS_unlinkat, AT_FDCWD, text(entry->original), 0);
    close(from);
    close(to);
    errno = saved;
}

// Chooses between the original and the copy. O_PATH is never redirected, which is how `pins.py`
// reaches an original.
static const char *path_to_open(const Entry *entry, const char *path, int flags) {
    if (!entry || entry->state & WRITTEN || flags & O_PATH) return path;
    if (only_reads(flags)) return text(entry->copy);
    bool updates = (flags & (O_ACCMODE | O_TRUNC | O_EXCL | O_APPEND)) == O_RDWR;
    if (updates && is_deleted(entry)) restore_original(entry);
    return path;
}

// Appends `path` and a NUL to the file `list`, in one write.
static void append_path(const char *list, const char *path) {
    int saved = errno;
    int file = syscall(SYS_openat, AT_FDCWD, list, O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, 0666);
    if (file >= 0) {
        syscall(SYS_write, file, path, strlen(path) + 1);
        close(file);
    }
    errno = saved;
}

// Adds the absolute path of a written or renamed file to `write_log`. Not inlined, so that other
// calls don't pay for its large stack buffer.
__attribute__((noinline)) static void log_write(int folder, const char *path) {
    int saved = errno;
    char whole[PATH_MAX] = "";
    bool is_located = path[0] == '/' || locate(folder, whole);
    if (is_located && strlen(whole) + strlen(path) + 2 <= PATH_MAX) {
        if (path[0] != '/') strcat(whole, "/");
        append_path(write_log, strcat(whole, path));
    }
    errno = saved;
}

// Sets `write_log` for this process and its later forks. `training/hook_copies.py` calls this.
void convoy_log_writes(const char *log) { snprintf(write_log, sizeof write_log, "%s", log); }

static bool is_logged(int flags) { return *write_log && !only_reads(flags) && !(flags & (O_PATH | O_DIRECTORY)); }

// Marks a file as written, and adds it to the list for later workers on this node. If they read the
// pinned copy instead, they would overwrite what this worker has added.
static void record_write(Entry *entry, uint32_t state) {
    if (atomic_fetch_or(&entry->state, state) & WRITTEN) return;
    append_path(text(table->written_list), text(entry->original));
}

static void record_open(Entry *entry, int flags) {
    if (!entry || flags & O_PATH) return;
    if (!only_reads(flags)) record_write(entry, flags & (O_TRUNC | O_EXCL) ? WRITTEN | REPLACED : WRITTEN);
    if ((flags & O_ACCMODE) == O_WRONLY || entry->state & REPLACED) return;
    entry->state |= entry->state & WRITTEN ? USED | EXPOSED : USED;
}

static int flags_of(const char *mode) {
    bool updates = memchr(mode, '+', strcspn(mode, ",")) != NULL;
    if (mode[0] == 'r') return updates ? O_RDWR : O_RDONLY;
    return (updates ? O_RDWR : O_WRONLY) | (mode[0] == 'a' ? O_APPEND : O_TRUNC);
}

#define OPEN(Result, failure, folder, flags, ...)      \
    if (!only_reads(flags) || (flags) & O_CREAT) stop_before_changing(folder, path); \
    Entry *entry = find(folder, path);                 \
    path = path_to_open(entry, path, flags);           \
    Result result = next(__VA_ARGS__);                 \
    if (result != failure) record_open(entry, flags);  \
    if (result != failure && path && is_logged(flags)) log_write(folder, path); \
    return result;

#define READ_MODE                                                               \
    va_list rest;                                                               \
    va_start(rest, flags);                                                      \
    bool has_mode = flags & O_CREAT || (flags & O_TMPFILE) == O_TMPFILE;        \
    mode_t mode = has_mode ? va_arg(rest, mode_t) : 0;                          \
    va_end(rest);

// Looking at a file

static const char *path_to_inspect(int folder, const char *path) {
    const Entry *entry = find(folder, path);
    return entry && !(entry->state & WRITTEN) ? text(entry->copy) : path;
}

// Check write and execute access on the original, because the copy lacks its permissions.
static const char *path_to_access(int folder, const char *path, int mode) {
    return mode & (W_OK | X_OK) ? path : path_to_inspect(folder, path);
}

// Listing a folder: its real entries come first, followed by its pinned files whose originals were
// deleted.

// The most folders with deleted files that can be listed at once. More are rarely open.
#define MAX_LISTINGS 64

static struct Listing {
    DIR *_Atomic stream;
    const Entry *first;
    const Entry *next;
    struct dirent64 result;
} listings[MAX_LISTINGS];

static const Entry *next_deleted(const Entry *entry, const char *folder, size_t length) {
    for (; entry < table->entries + table->count; entry++) {
        if (entry->name - entry->original != length + 1) continue;
        if (is_in(text(entry->original), folder, length) && is_deleted(entry)) return entry;
    }
    return NULL;
}

static struct dirent64 *list_deleted(DIR *stream) {
    for (struct Listing *listing = listings; listing < listings + MAX_LISTINGS; listing++) {
        if (listing->stream != stream) continue;
        const Entry *first = listing->first;
        const Entry *entry = next_deleted(listing->next, text(first->original), first->name - first->original - 1);
        if (!entry) return NULL;
        listing->next = entry + 1;
        listing->result = (struct dirent64){.d_ino = 1, .d_reclen = sizeof listing->result, .d_type = DT_REG};
        snprintf(listing->result.d_name, sizeof listing->result.d_name, "%s", text(entry->name));
        return &listing->result;
    }
    return NULL;
}

WRAP(DIR *, opendir, (const char *path),
    char real[PATH_MAX];
    bool is_resolved = table && *path && resolve_folder(AT_FDCWD, path, strlen(path), real);
    const Entry *deleted = is_resolved ? next_deleted(table->entries, real, strlen(real)) : NULL;
    DIR *stream = next(path);
    if (!deleted) return stream;
    if (!stream) {
        // The original folder can't be opened, so list the folder of the pinned copies instead.
        const char *copy = text(deleted->copy);
        snprintf(real, sizeof real, "%.*s", (int)(strrchr(copy, '/') - copy), copy);
        return next(real);
    }
    // Claim a free slot, from which `readdir` adds the deleted files after the real entries.
    for (struct Listing *listing = listings; listing < listings + MAX_LISTINGS; listing++) {
        DIR *unused = NULL;
        if (!atomic_compare_exchange_strong(&listing->stream, &unused, stream)) continue;
        listing->first = listing->next = deleted;
        break;
    }
    return stream;)

WRAP(int, closedir, (DIR *stream),
    for (struct Listing *listing = listings; listing < listings + MAX_LISTINGS; listing++) {
        if (listing->stream == stream) listing->stream = NULL;
    }
    return next(stream);)

// Deleting and renaming

static int record_replacement(Entry *entry, int result) {
    if (entry && result == 0) record_write(entry, WRITTEN | REPLACED);
    return result;
}

// A pinned file appears to exist even if its original is gone, so deleting it must succeed, even if
// another worker has already done so.
#define DELETE(folder, ...)            \
    stop_before_changing(folder, path); \
    Entry *entry = find(folder, path); \
    return record_replacement(entry, entry && is_deleted(entry) ? 0 : next(__VA_ARGS__));

#define RENAME(from_folder, to_folder, ...) \
    stop_before_changing(from_folder, from); \
    stop_before_changing(to_folder, to); \
    if (*write_log && to) log_write(to_folder, to); \
    return record_replacement(find(from_folder, from), record_replacement(find(to_folder, to), next(__VA_ARGS__)));

// Starting programs

// Removes this library from a new program's environment once the worker has exited. The library's
// path contains the worker's pid, which another process may then get.
static void forget_ended_worker(char *const envp[]) {
    struct stat status;
    const char *library = text(table->library);
    bool is_found = inspect(AT_FDCWD, library, &status);
    if (is_found && status.st_dev == table->library_device && status.st_ino == table->library_inode) return;
    for (; envp && *envp; envp++) {
        char *found = strstr(*envp, library);
        if (found) memset(found, ' ', strlen(library));
    }
}

// Starts a program. The kernel loads it from the original file, so a pinned program is marked as
// EXPOSED.
#define START(Result, has_failed, program, envp, ...)     \
    if (!table) return next(__VA_ARGS__);                 \
    stop_before("starting a program", program);           \
    Entry *entry = find(AT_FDCWD, program);               \
    if (entry) entry->state |= USED | EXPOSED;            \
    forget_ended_worker(envp);                            \
    table->unredirected++;                                \
    Result result = next(__VA_ARGS__);                    \
    if (has_failed) table->unredirected--;                \
    return result;

typedef char *const *Strings;

// Each of these functions also has a large-file variant with the suffix 64, whose types are the
// same on 64-bit machines.
#define WRAP_FOR_SIZE(size)                                                                                          \
    WRAP(int, open##size, (const char *path, int flags, ...), READ_MODE OPEN(int, -1, AT_FDCWD, flags, path, flags, mode)) \
    WRAP(int, openat##size, (int at, const char *path, int flags, ...), READ_MODE OPEN(int, -1, at, flags, at, path, flags, mode)) \
    WRAP(int, __open##size##_2, (const char *path, int flags), OPEN(int, -1, AT_FDCWD, flags, path, flags))          \
    WRAP(int, __openat##size##_2, (int at, const char *path, int flags), OPEN(int, -1, at, flags, at, path, flags))  \
    WRAP(int, creat##size, (const char *path, mode_t mode), OPEN(int, -1, AT_FDCWD, O_WRONLY | O_TRUNC, path, mode)) \
    WRAP(FILE *, fopen##size, (const char *path, const char *mode), OPEN(FILE *, NULL, AT_FDCWD, flags_of(mode), path, mode)) \
    WRAP(FILE *, freopen##size, (const char *path, const char *mode, FILE *old), OPEN(FILE *, NULL, AT_FDCWD, flags_of(mode), path, mode, old)) \
    WRAP(int, truncate##size, (const char *path, off_t length), stop_before_changing(AT_FDCWD, path); return record_replacement(find(AT_FDCWD, path), next(path, length));) \
    WRAP(int, stat##size, (const char *path, void *out), return next(path_to_inspect(AT_FDCWD, path), out);)         \
    WRAP(int, lstat##size, (const char *path, void *out), return next(path_to_inspect(AT_FDCWD, path), out);)        \
    WRAP(int, fstatat##size, (int at, const char *path, void *out, int flags), return next(at, path_to_inspect(at, path), out, flags);) \
    WRAP(int, __xstat##size, (int abi, const char *path, void *out), return next(abi, path_to_inspect(AT_FDCWD, path), out);) \
    WRAP(int, __lxstat##size, (int abi, const char *path, void *out), return next(abi, path_to_inspect(AT_FDCWD, path), out);) \
    WRAP(int, __fxstatat##size, (int abi, int at, const char *path, void *out, int flags), return next(abi, at, path_to_inspect(at, path), out, flags);) \
    WRAP(struct dirent64 *, readdir##size, (DIR *stream), struct dirent64 *own = next(stream); return own ? own : list_deleted(stream);)

WRAP_FOR_SIZE()
WRAP_FOR_SIZE(64)

// Rust's standard library calls `statx` if any library defines it, so this wrapper must also work
// before glibc 2.28, which lacks the function.
WRAP(int, statx, (int at, const char *path, int flags, unsigned mask, void *out),
    if (next) return next(at, path_to_inspect(at, path), flags, mask, out);
    errno = ENOSYS;
    return -1;)
WRAP(int, access, (const char *path, int mode), return next(path_to_access(AT_FDCWD, path, mode), mode);)
WRAP(int, faccessat, (int at, const char *path, int mode, int flags), return next(at, path_to_access(at, path, mode), mode, flags);)

WRAP(int, remove, (const char *path), DELETE(AT_FDCWD, path))
WRAP(int, unlink, (const char *path), DELETE(AT_FDCWD, path))
WRAP(int, unlinkat, (int at, const char *path, int flags), DELETE(at, at, path, flags))
WRAP(int, rename, (const char *from, const char *to), RENAME(AT_FDCWD, AT_FDCWD, from, to))
WRAP(int, renameat, (int from_at, const char *from, int to_at, const char *to), RENAME(from_at, to_at, from_at, from, to_at, to))
WRAP(int, renameat2, (int from_at, const char *from, int to_at, const char *to, unsigned flags), RENAME(from_at, to_at, from_at, from, to_at, to, flags))

WRAP(int, mkdir, (const char *path, mode_t mode), stop_before_creating(AT_FDCWD, path); return next(path, mode);)
WRAP(int, mkdirat, (int at, const char *path, mode_t mode), stop_before_creating(at, path); return next(at, path, mode);)
WRAP(int, rmdir, (const char *path), stop_before_changing(AT_FDCWD, path); return next(path);)
WRAP(int, link, (const char *target, const char *path), stop_before_creating(AT_FDCWD, path); return next(target, path);)
WRAP(int, symlink, (const char *target, const char *path), stop_before_creating(AT_FDCWD, path); return next(target, path);)
WRAP(int, linkat, (int from, const char *target, int at, const char *path, int flags), stop_before_creating(at, path); return next(from, target, at, path, flags);)
WRAP(int, symlinkat, (const char *target, int at, const char *path), stop_before_creating(at, path); return next(target, at, path);)
WRAP(int, chmod, (const char *path, mode_t mode), stop_before_changing(AT_FDCWD, path); return next(path, mode);)
WRAP(int, utimensat, (int at, const char *path, const void *times, int flags), stop_before_changing(at, path); return next(at, path, times, flags);)
WRAP(int, flock, (int file, int operation), stop_before("locking a file", NULL); return next(file, operation);)

// An address begins with its family. Streamed data comes from the agent, through a Unix socket.
WRAP(int, connect, (int socket, const sa_family_t *address, socklen_t length),
    if (address && *address != AF_UNIX) stop_before("using the network", NULL);
    return next(socket, address, length);)
// `address[1]` is the port. Binding port 0, as Gloo and urllib3 do, takes an unused one.
WRAP(int, bind, (int socket, const sa_family_t *address, socklen_t length),
    if (address && *address != AF_UNIX && address[1]) stop_before("using the network", NULL);
    return next(socket, address, length);)

WRAP(int, execv, (const char *path, Strings argv), START(int, true, path, environ, path, argv))
WRAP(int, execvp, (const char *path, Strings argv), START(int, true, strchr(path, '/') ? path : NULL, environ, path, argv))
WRAP(int, execve, (const char *path, Strings argv, Strings envp), START(int, true, path, envp, path, argv, envp))
WRAP(int, posix_spawn, (pid_t *pid, const char *path, const void *actions, const void *options, Strings argv, Strings envp),
    START(int, result != 0, path, envp, pid, path, actions, options, argv, envp))
WRAP(int, posix_spawnp, (pid_t *pid, const char *path, const void *actions, const void *options, Strings argv, Strings envp),
    START(int, result != 0, strchr(path, '/') ? path : NULL, envp, pid, path, actions, options, argv, envp))
WRAP(int, system, (const char *command), START(int, result == -1, NULL, environ, command))
WRAP(FILE *, popen, (const char *command, const char *mode), START(FILE *, !result, NULL, environ, command, mode))
