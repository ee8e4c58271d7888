/* After every sync below POWER_ROOT, leaves a record in POWER_RECORDS: the names as hard links in the folder N, and of a file
 * its contents in N.data. The file `journal` gets the line "sync N PATH". */
#define _GNU_SOURCE
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

int fsync(int file)
{
    static int count;
    char link[64], path[4096] = {0}, command[8192];
    const char *root = getenv("POWER_ROOT");
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    if (readlink(link, path, sizeof path - 1) < 0 || !root || strncmp(path, root, strlen(root)))
        return 0;
    snprintf(command, sizeof command,
             "unset LD_PRELOAD; n=%d p='%s'; cd \"$POWER_RECORDS\" && cp -al \"$POWER_ROOT\" $n && "
             "{ [ -d \"$p\" ] || cp \"$p\" $n.data; } && echo \"sync $n $p\" >>journal",
             count++, path);
    if (system(command))
        abort();
    return 0;
}

int fdatasync(int file)
{
    return fsync(file);
}
