// Looks up paths in the table of a job's pinned files: the files of its code folder, of which
// Convoy took a copy when the job was submitted. `convoy_worker/process/pins.py` writes the
// table, and all processes of a worker share it.
//
// This code must not call the functions that `redirect.c` wraps, so it makes raw system calls.

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#define TABLE_SETTING "CONVOY_CODE_TABLE="
#define WRITE_LOG_SETTING "CONVOY_WRITE_LOG="

// Flags that record what the worker's processes have done with a file.
enum {
    USED = 1,
    // This or an earlier worker has opened the original for writing, so reads now go to the
    // original.
    WRITTEN = 2,
    // The worker has replaced the file's whole content, or has deleted it.
    REPLACED = 4,
    // The worker may have read changes that someone else made to the original.
    EXPOSED = 8,
};

// The offset of a C string within the table. The folders in stored paths contain no symlinks.
typedef uint32_t Text;

typedef struct {
    // The last component of `original`, pointing into that string. Entries are sorted by this name.
    Text name;
    Text original;
    Text copy;
    _Atomic uint32_t state;
} Entry;

typedef struct {
    // The device and inode identify the original folder even after it is renamed or deleted.
    uint64_t folder_device;
    uint64_t folder_inode;
    uint64_t library_device;
    uint64_t library_inode;
    Text folder;
    Text library;
    // The file that lists the originals that workers have written, for later workers.
    Text written_list;
    // The number of programs that were started but have not loaded this library.
    _Atomic int32_t unredirected;
    uint32_t count;
    Entry entries[];
} Table;

static Table *table;
// The file that lists all paths that are written, or an empty string.
static char write_log[PATH_MAX];

static const char *text(Text offset) { return (const char *)table + offset; }

static bool inspect(int folder, const char *path, struct stat *status) {
    return syscall(SYS_newfstatat, folder, path, status, AT_EMPTY_PATH) == 0;
}

static const char *find_setting(char **settings, const char *prefix) {
    while (*settings && strncmp(*settings, prefix, strlen(prefix)) != 0) settings++;
    return *settings ? *settings + strlen(prefix) : NULL;
}

// Maps the table when the library is loaded. glibc passes constructors the arguments of `main`,
// which is used here instead of `getenv`, because a program such as bash may define its own.
__attribute__((constructor)) static void map_table(int count, char **arguments, char **settings) {
    (void)count;
    (void)arguments;
    const char *table_path = find_setting(settings, TABLE_SETTING);
    if (!table_path) return;
    int file = syscall(SYS_openat, AT_FDCWD, table_path, O_RDWR | O_CLOEXEC);
    struct stat status;
    if (file < 0 || !inspect(file, "", &status)) return;
    void *memory = mmap(NULL, status.st_size, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    close(file);
    if (memory == MAP_FAILED) return;
    table = memory;
    // Whoever started this program counted it as unredirected, which it no longer is.
    table->unredirected--;
    const char *log_path = find_setting(settings, WRITE_LOG_SETTING);
    if (log_path) snprintf(write_log, sizeof write_log, "%s", log_path);
}

// Writes the path of the directory descriptor `folder`, which may be AT_FDCWD, into `path`.
static bool locate(int folder, char path[PATH_MAX]) {
    struct stat status;
    if (!inspect(folder, "", &status)) return false;
    if (status.st_dev == table->folder_device && status.st_ino == table->folder_inode) {
        return snprintf(path, PATH_MAX, "%s", text(table->folder)) < PATH_MAX;
    }
    if (folder == AT_FDCWD) return getcwd(path, PATH_MAX) != NULL;
    char link[32];
    snprintf(link, sizeof link, "/proc/self/fd/%d", folder);
    ssize_t length = readlink(link, path, PATH_MAX - 1);
    if (length < 0) return false;
    path[length] = '\0';
    return true;
}

// Appends path components that don't exist, and therefore can't be symlinks.
static bool append_missing(char real[PATH_MAX], char *components) {
    for (char *part; (part = strsep(&components, "/"));) {
        char *last = strrchr(real, '/');
        if (strcmp(part, "..") == 0) {
            if (last) *last = '\0';
        } else if (*part && strcmp(part, ".") != 0) {
            if (strlen(real) + strlen(part) + 2 > PATH_MAX) return false;
            strcat(strcat(real, "/"), part);
        }
    }
    return true;
}

// Like `realpath` for the first `length` bytes of `path`, but the folder need not exist, and the
// root is the empty string.
static bool resolve_folder(int folder, const char *path, size_t length, char real[PATH_MAX]) {
    char whole[PATH_MAX] = "";
    if (path[0] != '/' && !locate(folder, whole)) return false;
    if (strlen(whole) + length + 2 > PATH_MAX) return false;
    strncat(strcat(whole, "/"), path, length);
    // Find the longest prefix that exists, trying one component fewer each time. Resolve that
    // prefix, and append the remaining components to it.
    for (size_t end = strlen(whole); end > 0; end--) {
        char next = whole[end];
        if (next != '/' && next != '\0') continue;
        whole[end] = '\0';
        bool exists = realpath(whole, real) != NULL;
        whole[end] = next;
        if (!exists) continue;
        if (strcmp(real, "/") == 0) real[0] = '\0';
        return append_missing(real, whole + end);
    }
    real[0] = '\0';
    return append_missing(real, whole);
}

// Whether `file` lies directly in `folder`, whose path has `length` bytes.
static bool is_in(const char *file, const char *folder, size_t length) {
    return strncmp(file, folder, length) == 0 && strrchr(file, '/') == file + length;
}

// Searches the entries named `name`, from `entry` on, for the one whose original is `path`. `name`
// points to the last component of `path`. Not inlined, so that lookups of other file names don't
// pay for its large stack buffer.
__attribute__((noinline)) static Entry *find_from(Entry *entry, int folder, const char *path, const char *name) {
    char real[PATH_MAX];
    if (!resolve_folder(folder, path, name - path, real)) return NULL;
    for (; entry < table->entries + table->count && strcmp(text(entry->name), name) == 0; entry++) {
        if (is_in(text(entry->original), real, strlen(real))) return entry;
        // A path that names the copy needs no redirection, but counts as a use of the file.
        if (is_in(text(entry->copy), real, strlen(real))) entry->state |= USED;
    }
    return NULL;
}

// Returns the entry whose original is `path`, or NULL. This makes no system call unless the file
// name matches that of a pinned file.
static Entry *find(int folder, const char *path) {
    if (!table || !path) return NULL;
    const char *slash = strrchr(path, '/');
    const char *name = slash ? slash + 1 : path;
    // Binary search for the first entry with this name. Several folders may have such a file.
    uint32_t low = 0;
    for (uint32_t high = table->count; low < high;) {
        uint32_t middle = (low + high) / 2;
        if (strcmp(text(table->entries[middle].name), name) < 0) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    if (low == table->count || strcmp(text(table->entries[low].name), name) != 0) return NULL;
    int saved = errno;
    Entry *entry = find_from(&table->entries[low], folder, path, name);
    errno = saved;
    return entry;
}

// Whether someone other than the worker has deleted the original.
static bool is_deleted(const Entry *entry) {
    struct stat status;
    int saved = errno;
    bool is_missing = !(entry->state & WRITTEN) && !inspect(AT_FDCWD, text(entry->original), &status);
    errno = saved;
    return is_missing;
}
