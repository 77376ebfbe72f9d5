// Preloaded into a gateway, makes every disk appear in /sys as the directory DISK_IN_SYS.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <string.h>

#define DISKS "/sys/dev/block/"

char *realpath(const char *path, char *resolved) {
    char *(*real)(const char *, char *) = dlsym(RTLD_NEXT, "realpath");
    const char *disk = getenv("DISK_IN_SYS");
    int is_disk = path && !strncmp(path, DISKS, strlen(DISKS));
    return real(disk && is_disk ? disk : path, resolved);
}
