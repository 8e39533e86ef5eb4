// Holds back the *effects* of a standby, a process that loads a job before it is needed as a worker:
// it waits before it changes a file, starts a program or opens a network connection. So a script's
// set-up has no effect that it would not have had without the standby. `src/standby.rs` calls the
// two exported functions.

#include <linux/futex.h>
#include <stdatomic.h>

#include "table.h"

// Whether effects are held. Forked processes share it. Null in a process that was never a standby.
static _Atomic uint32_t *is_held;

// Paths that contain one of these are not the user's.
static const char *const OWN_PATHS[] = {"/dev/null", "/__pycache__", "/proc/self/fd/"};

static bool holds_effects(void) { return is_held && *is_held; }

static void wait_before(const char *action, const char *subject) {
    if (!holds_effects()) return;
    int saved = errno;
    dprintf(STDERR_FILENO, "the standby waits here until it is needed: %s %s\n", action, subject ? subject : "");
    while (*is_held) syscall(SYS_futex, is_held, FUTEX_WAIT, 1, NULL, NULL, 0);
    errno = saved;
}

// Not inlined, so that other calls don't pay for its large stack buffer.
__attribute__((noinline)) static bool is_own_path(int folder, const char *path) {
    int saved = errno;
    char whole[2 * PATH_MAX] = "";
    bool is_located = path[0] == '/' || locate(folder, whole);
    errno = saved;
    if (!is_located) return false;
    strncat(strcat(whole, "/"), path, PATH_MAX - 1);
    for (size_t index = 0; index < sizeof OWN_PATHS / sizeof *OWN_PATHS; index++) {
        if (strstr(whole, OWN_PATHS[index])) return true;
    }
    return false;
}

static void wait_before_changing(int folder, const char *path) {
    if (holds_effects() && path && !is_own_path(folder, path)) wait_before("changing", path);
}

// Creating what exists already fails without an effect.
static void wait_before_creating(int folder, const char *path) {
    struct stat status;
    if (holds_effects() && path && !inspect(folder, path, &status)) wait_before_changing(folder, path);
}

// Catches up on the pinned files that workers have written since this process started.
static void read_written_list(void) {
    FILE *list = fdopen(syscall(SYS_openat, AT_FDCWD, text(table->written_list), O_RDONLY | O_CLOEXEC), "r");
    if (!list) return;
    char *path = NULL;
    for (size_t capacity = 0; getdelim(&path, &capacity, '\0', list) > 0;) {
        Entry *entry = find(AT_FDCWD, path);
        if (entry) entry->state |= WRITTEN;
    }
    free(path);
    fclose(list);
}

// Returns false if effects can't be held.
bool convoy_hold_effects(void) {
    void *shared = mmap(NULL, sizeof *is_held, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (!table || shared == MAP_FAILED) return false;
    is_held = shared;
    *is_held = 1;
    return true;
}

// Returns false if no effects were held.
bool convoy_release_effects(void) {
    if (!holds_effects()) return false;
    read_written_list();
    *is_held = 0;
    syscall(SYS_futex, is_held, FUTEX_WAKE, INT_MAX, NULL, NULL, 0);
    return true;
}
