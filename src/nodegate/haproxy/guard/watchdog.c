/* The daemon's watchdog timer: see `daemon/watchdog.py`. It is in C, because Python itself may hang.
 *
 * Its signal is SIGCONT, by which the kernel also resumes a stopped process. Expirations that the process misses count
 * as one, so a paused machine or container restarts nothing. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum { FIRST_OWN_DESCRIPTOR = 3, SET_CLOEXEC = 4 /* CLOSE_RANGE_CLOEXEC */ };

static timer_t timer;
static struct itimerspec period;
static atomic_int expirations;
static int max_expirations;
static long max_descriptors;
static char *const *restart_command;
static char *const *restart_environment;

/* Restart the daemon by executing the restart command, unless that is empty. Async-signal-safe. */
void watchdog_restart(void) {
    if (!restart_command[0]) return;
    /* All but the standard descriptors are marked close-on-exec. The new daemon would otherwise inherit any that
     * were received over a socket, such as HAProxy's listeners. */
    if (syscall(SYS_close_range, FIRST_OWN_DESCRIPTOR, ~0U, SET_CLOEXEC) != 0) {
        for (int each = FIRST_OWN_DESCRIPTOR; each < max_descriptors; each++) fcntl(each, F_SETFD, FD_CLOEXEC);
    }
    sigset_t none;
    sigemptyset(&none);
    sigprocmask(SIG_SETMASK, &none, NULL);
    execve(restart_command[0], restart_command, restart_environment);
    /* `execve` has failed, so the restart is left to a service manager. */
    _exit(1);
}

static void on_signal(int number, siginfo_t *info, void *context) {
    if (info->si_code == SI_TIMER && ++expirations == max_expirations) watchdog_restart();
}

/* Restart the timer, and return how often it has expired since the last call. */
int watchdog_reset(void) {
    timer_settime(timer, 0, &period, NULL);
    return atomic_exchange(&expirations, 0);
}

/* Start the timer, which executes `command` once it has expired `periods` times without a reset. Return false on
 * failure. Both arrays end with NULL, and must stay valid until `watchdog_stop`. */
bool watchdog_start(long period_ms, int periods, char *const *command, char *const *environment) {
    period.it_value = (struct timespec){.tv_sec = period_ms / 1000, .tv_nsec = period_ms % 1000 * 1000000};
    period.it_interval = period.it_value;
    max_expirations = periods;
    max_descriptors = sysconf(_SC_OPEN_MAX);
    restart_command = command;
    restart_environment = environment;
    struct sigaction action = {.sa_sigaction = on_signal, .sa_flags = SA_SIGINFO | SA_RESTART};
    struct sigevent event = {.sigev_notify = SIGEV_SIGNAL, .sigev_signo = SIGCONT};
    if (sigaction(SIGCONT, &action, NULL) != 0 || timer_create(CLOCK_MONOTONIC, &event, &timer) != 0) return false;
    watchdog_reset();
    return true;
}

void watchdog_stop(void) {
    timer_delete(timer);
    signal(SIGCONT, SIG_DFL);
}
