/* With LD_PRELOAD, reports the page size of Apple silicon to Python. LMDB then creates its files with such pages. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <string.h>
#include <unistd.h>

#define PAGE_BYTES 16384

long sysconf(int name) {
    /* Other programs keep the real size, because ruff's allocator refuses any other. */
    if (name == _SC_PAGESIZE && strncmp(program_invocation_short_name, "python", 6) == 0) {
        return PAGE_BYTES;
    }
    long (*real)(int) = dlsym(RTLD_NEXT, "sysconf");
    return real(name);
}

int getpagesize(void) { return sysconf(_SC_PAGESIZE); }
