// The harness preloads this library into each guest's kernel. If a disk's file has the extended attribute user.flush_us,
// each flush of that disk takes that many microseconds longer.
//
// dm-delay cannot do this. It counts the kernel's ticks, which are 10 ms apart, and it does not delay a write with FUA. The
// disk driver, ubd, makes no system call for a flush, so this library delays the report that the flush is complete.

#include <errno.h>
#include <pthread.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <sys/xattr.h>
#include <time.h>
#include <unistd.h>

// The layout of `struct io_thread_req` in Linux 7.2. If a later kernel changes it, the check of the flush time fails.
struct request {
    void *block_request;
    int disk;
    char unused[36];
    // Only a flush has no segments.
    int segments;
};

static pthread_t kernel_thread;

__attribute__((constructor)) static void remember_kernel_thread(void) { kernel_thread = pthread_self(); }

static void delay_flush(int disk) {
    char text[16] = {0};
    if (fgetxattr(disk, "user.flush_us", text, sizeof text - 1) < 0) {
        return;
    }
    long flush_us = atol(text);
    struct timespec left = {.tv_sec = flush_us / 1000000, .tv_nsec = flush_us % 1000000 * 1000};
    while (nanosleep(&left, &left) < 0 && errno == EINTR) {
    }
}

// In a kernel with one processor, the only other thread that writes is ubd's. It writes the addresses of completed requests.
ssize_t write(int descriptor, const void *bytes, size_t length) {
    if (!pthread_equal(pthread_self(), kernel_thread) && length % sizeof(struct request *) == 0) {
        struct request *const *requests = bytes;
        for (size_t index = 0; index < length / sizeof *requests; index++) {
            if (requests[index]->segments == 0) {
                delay_flush(requests[index]->disk);
            }
        }
    }
    return syscall(SYS_write, descriptor, bytes, length);
}
