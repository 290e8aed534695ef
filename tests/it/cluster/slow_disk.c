// A library for LD_PRELOAD that delays fdatasync. The length of the file $SLOW_DISK is the delay in milliseconds.
// While the file $HELD_TRUNCATION exists, a truncation of the data file waits, and gives that file a length.
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

int fdatasync(int descriptor) {
    struct stat delay;
    for (long waited = 0; stat(getenv("SLOW_DISK"), &delay) == 0 && waited < delay.st_size; waited += 5) {
        usleep(5000);
    }
    return syscall(SYS_fdatasync, descriptor);
}

int ftruncate64(int descriptor, off_t length) {
    char link[32], path[4096];
    snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
    ssize_t end = readlink(link, path, sizeof path);
    while (end >= 3 && memcmp(path + end - 3, "/db", 3) == 0 && truncate(getenv("HELD_TRUNCATION"), 1) == 0) {
        usleep(5000);
    }
    return syscall(SYS_ftruncate, descriptor, length);
}
