/* Lets HAProxy's threads write to the access log's pipe without dropping lines. See docs/decisions/haproxy-process.md.
 *
 * HAProxy drops a line for a descriptor if another thread is preempted while it writes one. It has no such lock for a
 * datagram socket. So the configuration names a socket, and this file replaces HAProxy's `sendmsg` with a function that
 * writes that socket's datagrams to the pipe. That depends only on ELF, not on HAProxy's structs. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <link.h>
#include <stdbool.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/uio.h>
#include <sys/un.h>
#include <unistd.h>

static int log_pipe;
static char log_address[32];

static ssize_t send_or_log(int socket, const struct msghdr *message, int flags) {
    const struct sockaddr_un *address = message->msg_name;
    bool is_unix = address && message->msg_namelen >= sizeof *address && address->sun_family == AF_UNIX;
    if (!is_unix || strcmp(address->sun_path, log_address) != 0) return sendmsg(socket, message, flags);

    /* A full pipe must not block a thread. This is not set earlier, because `haproxy -c` has no pipe. */
    static _Atomic bool is_nonblocking;
    if (!is_nonblocking) is_nonblocking = fcntl(log_pipe, F_SETFL, O_NONBLOCK) == 0;
    return writev(log_pipe, message->msg_iov, (int)message->msg_iovlen);
}

static const ElfW(Phdr) *find_segment(const struct dl_phdr_info *program, ElfW(Word) type) {
    for (int index = 0; index < program->dlpi_phnum; index++) {
        if (program->dlpi_phdr[index].p_type == type) return &program->dlpi_phdr[index];
    }
    return NULL;
}

/* A value of the dynamic section, or 0. */
static uintptr_t dynamic_value(const struct dl_phdr_info *program, ElfW(Sxword) tag) {
    const ElfW(Phdr) *segment = find_segment(program, PT_DYNAMIC);
    if (!segment) return 0;
    for (const ElfW(Dyn) *entry = (void *)(program->dlpi_addr + segment->p_vaddr); entry->d_tag != DT_NULL; entry++) {
        if (entry->d_tag == tag) return entry->d_un.d_val;
    }
    return 0;
}

/* Only some loaders relocate the addresses in the dynamic section. */
static const void *dynamic_table(const struct dl_phdr_info *program, ElfW(Sxword) tag) {
    uintptr_t address = dynamic_value(program, tag);
    return (const void *)(address < program->dlpi_addr ? program->dlpi_addr + address : address);
}

/* Where the program keeps the address of `sendmsg`, according to one table of relocations, or 0. */
static uintptr_t find_slot(const struct dl_phdr_info *program, ElfW(Sxword) table_tag, ElfW(Sxword) size_tag) {
    const ElfW(Rela) *relocations = dynamic_table(program, table_tag);
    const ElfW(Sym) *symbols = dynamic_table(program, DT_SYMTAB);
    const char *names = dynamic_table(program, DT_STRTAB);
    size_t count = dynamic_value(program, size_tag) / sizeof *relocations;
    for (size_t index = 0; index < count; index++) {
        const char *name = names + symbols[ELF64_R_SYM(relocations[index].r_info)].st_name;
        if (strcmp(name, "sendmsg") == 0) return program->dlpi_addr + relocations[index].r_offset;
    }
    return 0;
}

/* Whether the loader has made this page read-only. It rounds both ends of the segment down. */
static bool is_read_only(const struct dl_phdr_info *program, uintptr_t page, size_t page_bytes) {
    const ElfW(Phdr) *segment = find_segment(program, PT_GNU_RELRO);
    if (!segment) return false;
    uintptr_t start = program->dlpi_addr + segment->p_vaddr;
    uintptr_t page_end = page + page_bytes;
    return start < page_end && page_end <= start + segment->p_memsz;
}

/* Neither result is 0, so the iteration ends with the first object, which is the program. */
enum { REPLACED = 1, FAILED };

static int replace_sendmsg(struct dl_phdr_info *program, size_t size, void *context) {
    uintptr_t slot = find_slot(program, DT_JMPREL, DT_PLTRELSZ);
    if (!slot) slot = find_slot(program, DT_RELA, DT_RELASZ); /* built with -fno-plt */
    if (!slot) return FAILED;

    size_t page_bytes = (size_t)sysconf(_SC_PAGESIZE);
    uintptr_t page = slot - slot % page_bytes;
    bool was_read_only = is_read_only(program, page, page_bytes);
    if (was_read_only && mprotect((void *)page, page_bytes, PROT_READ | PROT_WRITE) != 0) return FAILED;
    *(void **)slot = (void *)send_or_log;
    if (was_read_only) mprotect((void *)page, page_bytes, PROT_READ);
    return REPLACED;
}

/* The log target that leads to the pipe `descriptor`, or NULL. Must be called before HAProxy starts its threads. */
const char *guard_log_target(int descriptor) {
    log_pipe = descriptor;
    snprintf(log_address, sizeof log_address, "/dev/fd/%d", descriptor);
    return dl_iterate_phdr(replace_sendmsg, NULL) == REPLACED ? log_address : NULL;
}
