/* For LD_PRELOAD: pause a thread at random after nng releases a lock, as happens on a busy host. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { ONE_IN = 12, PAUSE_US_MAX = 3000 };

int pthread_mutex_unlock(pthread_mutex_t *mutex) {
    static int (*unlock)(pthread_mutex_t *);
    static __thread unsigned seed;
    static _Atomic unsigned threads;
    Dl_info caller;

    if (!unlock)
        unlock = dlsym(RTLD_NEXT, "pthread_mutex_unlock");
    if (!seed)
        seed = ++threads;
    int result = unlock(mutex);
    if (rand_r(&seed) % ONE_IN == 0 && dladdr(__builtin_return_address(0), &caller) && strstr(caller.dli_fname, "/_nng."))
        usleep(rand_r(&seed) % PAUSE_US_MAX);
    return result;
}
