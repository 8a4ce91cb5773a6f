// Preloaded into a worker. Every name has the address 127.0.0.1, and a lookup hangs unless $CONFORMANCE_DNS is a file.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <stdlib.h>
#include <unistd.h>

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
    while (access(getenv("CONFORMANCE_DNS"), F_OK) != 0) sleep(1);
    struct addrinfo numeric = {.ai_flags = AI_NUMERICHOST, .ai_socktype = SOCK_STREAM};
    __typeof__(getaddrinfo) *real = dlsym(RTLD_NEXT, "getaddrinfo");
    return real("127.0.0.1", service, &numeric, found);
}
