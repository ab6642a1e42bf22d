// A preloaded library that slows the server's monotonic clock under Valgrind. With the real clock,
// scripts exceed their time limit and are restarted, and ordinary commands enter the slow log.
//
// The server reads this clock through rustix, which bypasses libc, so libfaketime has no effect.
// Valgrind hides the vDSO, however, and can replace the function that rustix then falls back on.

#include <errno.h>
#include <stdint.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
#include <valgrind/valgrind.h>

#define SLOWDOWN 200
#define NANOS_PER_SECOND 1000000000ULL

// In Valgrind's encoding of names, `Za` is a wildcard and `Zu` is an underscore.
int I_REPLACE_SONAME_FNNAME_ZZ(NONE, ZaclockZugettimeZuviaZusyscallZa)(int clock,
                                                                       struct timespec *time) {
  if (syscall(SYS_clock_gettime, clock, time) != 0) return -errno;
  if (clock == CLOCK_BOOTTIME) {
    uint64_t nanos = (time->tv_sec * NANOS_PER_SECOND + time->tv_nsec) / SLOWDOWN;
    time->tv_sec = nanos / NANOS_PER_SECOND;
    time->tv_nsec = nanos % NANOS_PER_SECOND;
  }
  return 0;
}

// Hides reads from the disk. Paging in the program would otherwise make the server check that each
// record is in memory, for a period that the slow clock stretches over the whole measurement.
int getrusage(int who, struct rusage *usage) {
  if (syscall(SYS_getrusage, who, usage) != 0) return -1;
  usage->ru_inblock = 0;
  return 0;
}
