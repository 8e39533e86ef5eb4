// Keeps a *standby*, a process that loads a job before it is needed as a worker, from having
// *effects*: it is killed before it changes a file, starts a program or uses the network. Letting
// it wait there would not do, since it would later act on what it had found hours before.
// `src/standby.rs` calls the two exported functions.

#include <signal.h>
#include <stdatomic.h>

#include "table.h"

// The standby's pid while effects are forbidden, and then 0. Forked processes share it. Null in a
// process that was never a standby.
static _Atomic pid_t *standby;

// Paths that contain one of these are not the user's.
static const char *const OWN_PATHS[] = {"/dev/null", "/__pycache__", "/proc/self/fd/"};

static bool forbids_effects(void) { return standby && *standby; }

static void stop_before(const char *action, const char *subject) {
    pid_t pid = standby ? *standby : 0;
    if (!pid) return;
    dprintf(STDERR_FILENO, "a standby can't load this script, which would be %s %s\n", action, subject ? subject : "");
    kill(pid, SIGKILL);
    _exit(EXIT_FAILURE);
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

static void stop_before_changing(int folder, const char *path) {
    if (forbids_effects() && path && !is_own_path(folder, path)) stop_before("changing", path);
}

// Creating what exists already fails without an effect.
static void stop_before_creating(int folder, const char *path) {
    struct stat status;
    if (forbids_effects() && path && !inspect(folder, path, &status)) stop_before_changing(folder, path);
}

// Catches up on the pinned files that workers have written since this process started.
static void read_written_list(void) {
    FILE *list = fdopen(syscall(SYS_openat, AT_FDCWD, text(table->written_list), O_RDONLY | O_CLOEXEC), "r");
    if (!list) return;
    char *path = NULL;
    for (size_t capacity = 0; getdelim(&path, &capacity, '\0', list) > 0;) {
        Entry *entry = find(AT_FDCWD, path);
        struct stat status;
        if (entry && inspect(AT_FDCWD, path, &status)) entry->state |= WRITTEN;
    }
    free(path);
    fclose(list);
}

// Returns false if it fails.
bool convoy_forbid_effects(void) {
    void *shared = mmap(NULL, sizeof *standby, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (!table || shared == MAP_FAILED) return false;
    standby = shared;
    *standby = getpid();
    return true;
}

// Makes the process a worker. Returns false if it has no pinned files.
bool convoy_activate(void) {
    if (!table) return false;
    read_written_list();
    if (standby) *standby = 0;
    return true;
}
