/* Makes every sync of a process wait as many milliseconds as the file named by SLOW_SYNC says. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static void wait_first(void)
{
    char text[16] = {0};
    const char *path = getenv("SLOW_SYNC");
    int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (file < 0)
        return;
    if (read(file, text, sizeof text - 1) > 0 && atoi(text) > 0)
        usleep((useconds_t)atoi(text) * 1000);
    close(file);
}

/* A write to a file that was opened with O_DSYNC includes the sync. */
ssize_t pwrite64(int file, const void *bytes, size_t length, off64_t offset)
{
    int flags = fcntl(file, F_GETFL);
    if (flags >= 0 && (flags & O_DSYNC))
        wait_first();
    return syscall(SYS_pwrite64, file, bytes, length, offset);
}

int fsync(int file)
{
    wait_first();
    return (int)syscall(SYS_fsync, file);
}

int fdatasync(int file)
{
    wait_first();
    return (int)syscall(SYS_fdatasync, file);
}
