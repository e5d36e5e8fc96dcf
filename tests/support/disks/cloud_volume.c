/* Serves IMAGE through FUSE as the file DISK, with the limits that cloud_volume.py describes.
 *
 * usage: cloud_volume IMAGE DISK
 *
 * Each line of standard input is answered with the numbers of reads and writes so far. A line with two numbers also
 * sets the operations per second and the latency in microseconds. At the end of the input, DISK is unmounted.
 */
#define FUSE_USE_VERSION 31
#define _FILE_OFFSET_BITS 64
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <fuse3/fuse.h>
#include <pthread.h>
#include <stdio.h>
#include <sys/mount.h>
#include <sys/param.h>
#include <time.h>
#include <unistd.h>

enum { OPERATION_BYTES = 256 * 1024, QUEUE_DEPTH = 32, SAVED_US = 100000, SECOND_US = 1000000 };

static int image;
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER; /* protects the following variables */
static long reads, writes, operations_per_s, latency_us;
static long spent_us; /* the monotonic time up to which the budget is spent */

/* Count an operation, and sleep until it is complete. */
static void charge(long *count) {
    struct timespec now;
    pthread_mutex_lock(&mutex);
    clock_gettime(CLOCK_MONOTONIC, &now);
    long now_us = now.tv_sec * SECOND_US + now.tv_nsec / 1000, delay_us = latency_us;
    *count += 1;
    if (operations_per_s) {
        spent_us = MAX(spent_us, now_us - SAVED_US) + SECOND_US / operations_per_s;
        delay_us += MAX(spent_us - now_us, 0);
    }
    pthread_mutex_unlock(&mutex);
    if (delay_us) usleep(delay_us);
}

static int or_errno(ssize_t result) { return result < 0 ? -errno : result; }

static int disk_read(const char *path, char *buffer, size_t size, off_t offset, struct fuse_file_info *info) {
    charge(&reads);
    return or_errno(pread(image, buffer, size, offset));
}

static int disk_write(const char *path, const char *buffer, size_t size, off_t offset, struct fuse_file_info *info) {
    charge(&writes);
    return or_errno(pwrite(image, buffer, size, offset));
}

static int disk_stat(const char *path, struct stat *result, struct fuse_file_info *info) {
    return or_errno(fstat(image, result));
}

static void *configure(struct fuse_conn_info *kernel, struct fuse_config *library) {
    kernel->max_write = OPERATION_BYTES; /* libfuse derives the limit for reads from it too */
    kernel->max_background = QUEUE_DEPTH;
    library->attr_timeout = 24 * 3600;
    return NULL;
}

static void *serve(void *fuse) {
    fuse_loop_mt(fuse, 0);
    return NULL;
}

int main(int argc, char **argv) {
    if (argc != 3) errx(2, "usage: cloud_volume IMAGE DISK");
    if ((image = open(argv[1], O_RDWR)) < 0) err(1, "%s", argv[1]);

    /* Without a handler for fsync, the kernel completes every flush by itself. */
    struct fuse_operations handlers = {.init = configure, .getattr = disk_stat, .read = disk_read, .write = disk_write};
    struct fuse_args options = FUSE_ARGS_INIT(1, argv);
    struct fuse *fuse = fuse_new(&options, &handlers, sizeof handlers, NULL);
    pthread_t thread;
    if (!fuse || fuse_mount(fuse, argv[2]) || pthread_create(&thread, NULL, serve, fuse))
        errx(1, "cannot mount %s", argv[2]);

    for (char line[64]; fgets(line, sizeof line, stdin); fflush(stdout)) {
        pthread_mutex_lock(&mutex);
        sscanf(line, "%ld %ld", &operations_per_s, &latency_us);
        printf("%ld %ld\n", reads, writes);
        pthread_mutex_unlock(&mutex);
    }
    if (umount2(argv[2], MNT_DETACH)) err(1, "cannot unmount %s", argv[2]);
    return 0;
}
