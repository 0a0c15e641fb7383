/* Replaces a function that HAProxy imports from the C library. That depends only on ELF, not on HAProxy's structs. */
#define _GNU_SOURCE
#include <link.h>
#include <stdbool.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

static const ElfW(Phdr) *find_segment(const struct dl_phdr_info *program, ElfW(Word) type) {
    for (int index = 0; index < program->dlpi_phnum; index++) {
        if (program->dlpi_phdr[index].p_type == type) return &program->dlpi_phdr[index];
    }
    return NULL;
}

/* Return the value with this tag in the program's ELF dynamic section, or 0 if there is none. */
static uintptr_t dynamic_value(const struct dl_phdr_info *program, ElfW(Sxword) tag) {
    const ElfW(Phdr) *segment = find_segment(program, PT_DYNAMIC);
    if (!segment) return 0;
    for (const ElfW(Dyn) *entry = (void *)(program->dlpi_addr + segment->p_vaddr); entry->d_tag != DT_NULL; entry++) {
        if (entry->d_tag == tag) return entry->d_un.d_val;
    }
    return 0;
}

/* Return the address of the table with this tag in the ELF dynamic section. The program's base address is added if
 * necessary, because only some loaders relocate that section. */
static const void *dynamic_table(const struct dl_phdr_info *program, ElfW(Sxword) tag) {
    uintptr_t address = dynamic_value(program, tag);
    return (const void *)(address < program->dlpi_addr ? program->dlpi_addr + address : address);
}

/* Return the address of the GOT slot for the imported function `wanted`, or 0 if this relocation table has none. */
static uintptr_t find_slot(const struct dl_phdr_info *program, const char *wanted, ElfW(Sxword) table_tag,
                           ElfW(Sxword) size_tag) {
    const ElfW(Rela) *relocations = dynamic_table(program, table_tag);
    const ElfW(Sym) *symbols = dynamic_table(program, DT_SYMTAB);
    const char *names = dynamic_table(program, DT_STRTAB);
    size_t count = dynamic_value(program, size_tag) / sizeof *relocations;
    for (size_t index = 0; index < count; index++) {
        const char *name = names + symbols[ELF64_R_SYM(relocations[index].r_info)].st_name;
        if (strcmp(name, wanted) == 0) return program->dlpi_addr + relocations[index].r_offset;
    }
    return 0;
}

/* Whether the loader has made this page read-only (RELRO). The loader rounds both ends of the RELRO segment down to
 * a page boundary. */
static bool is_read_only(const struct dl_phdr_info *program, uintptr_t page, size_t page_bytes) {
    const ElfW(Phdr) *segment = find_segment(program, PT_GNU_RELRO);
    if (!segment) return false;
    uintptr_t start = program->dlpi_addr + segment->p_vaddr;
    uintptr_t page_end = page + page_bytes;
    return start < page_end && page_end <= start + segment->p_memsz;
}

/* The results of the callback `replace`. Neither is 0, so `dl_iterate_phdr` stops after the first object, which is
 * the main program. */
enum { REPLACED = 1, FAILED };

struct replacement {
    const char *name;
    void *function;
};

static int replace(struct dl_phdr_info *program, size_t size, void *context) {
    const struct replacement *replacement = context;
    uintptr_t slot = find_slot(program, replacement->name, DT_JMPREL, DT_PLTRELSZ);
    /* A program that was built with -fno-plt has its imports in the general relocation table. */
    if (!slot) slot = find_slot(program, replacement->name, DT_RELA, DT_RELASZ);
    if (!slot) return FAILED;

    size_t page_bytes = (size_t)sysconf(_SC_PAGESIZE);
    uintptr_t page = slot - slot % page_bytes;
    bool was_read_only = is_read_only(program, page, page_bytes);
    if (was_read_only && mprotect((void *)page, page_bytes, PROT_READ | PROT_WRITE) != 0) return FAILED;
    *(void **)slot = replacement->function;
    if (was_read_only) mprotect((void *)page, page_bytes, PROT_READ);
    return REPLACED;
}

/* Make HAProxy call `function` instead of `name`. Must be called before HAProxy starts its threads. */
bool guard_replace_import(const char *name, void *function) {
    struct replacement replacement = {name, function};
    return dl_iterate_phdr(replace, &replacement) == REPLACED;
}
