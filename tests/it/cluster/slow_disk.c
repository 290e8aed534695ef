// A library for LD_PRELOAD that delays fdatasync. The length of the file $SLOW_DISK is the delay in milliseconds.
#include <stdlib.h>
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
