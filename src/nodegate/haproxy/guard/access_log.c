/* Lets HAProxy's threads write to the access log's pipe without dropping lines. See docs/decisions/haproxy-process.md.
 *
 * HAProxy drops a line for a descriptor if another thread is preempted while it writes one. It has no such lock for a
 * datagram socket. So the configuration names a socket, and this file replaces HAProxy's `sendmsg` with a function that
 * writes that socket's datagrams to the pipe. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdbool.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/uio.h>
#include <sys/un.h>
#include <unistd.h>

bool guard_replace_import(const char *name, void *function);

static int log_pipe;
static char log_address[32];

static ssize_t send_or_log(int socket, const struct msghdr *message, int flags) {
    const struct sockaddr_un *address = message->msg_name;
    bool is_unix = address && message->msg_namelen >= sizeof *address && address->sun_family == AF_UNIX;
    if (!is_unix || strcmp(address->sun_path, log_address) != 0) return sendmsg(socket, message, flags);

    /* The pipe is made non-blocking, so that a full one stalls no thread. That waits for the first line, because
     * `haproxy -c` has no pipe. */
    static _Atomic bool is_nonblocking;
    if (!is_nonblocking) is_nonblocking = fcntl(log_pipe, F_SETFL, O_NONBLOCK) == 0;
    return writev(log_pipe, message->msg_iov, (int)message->msg_iovlen);
}

/* Replace HAProxy's `sendmsg`, and return the log address whose lines now go to the pipe `descriptor`, or NULL on
 * failure. Must be called before HAProxy starts its threads. */
const char *guard_log_target(int descriptor) {
    log_pipe = descriptor;
    snprintf(log_address, sizeof log_address, "/dev/fd/%d", descriptor);
    return guard_replace_import("sendmsg", (void *)send_or_log) ? log_address : NULL;
}
