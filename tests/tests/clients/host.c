/* Checks what the module uses of its host: each line of "In the application's process" in pkcs11/README.md.
 *
 * Arguments: the module, the PIN, and a check. The key is the private EC key of the first slot. */
#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <fcntl.h>
#include <malloc.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <ucontext.h>
#include <unistd.h>

typedef unsigned long ulong_t;
enum { KIB = 1024, CKM_ECDSA = 0x1041, CKR_CRYPTOKI_NOT_INITIALIZED = 0x190 };

static ulong_t (*C_Initialize)(void *), (*C_Finalize)(void *), (*C_GetSlotList)(ulong_t, ulong_t *, ulong_t *),
    (*C_OpenSession)(ulong_t, ulong_t, void *, void *, ulong_t *), (*C_Login)(ulong_t, ulong_t, char *, ulong_t),
    (*C_FindObjectsInit)(ulong_t, void *, ulong_t), (*C_FindObjects)(ulong_t, ulong_t *, ulong_t, ulong_t *),
    (*C_FindObjectsFinal)(ulong_t), (*C_SignInit)(ulong_t, void *, ulong_t),
    (*C_Sign)(ulong_t, void *, ulong_t, void *, ulong_t *);
static char *pin, **arguments;
static ulong_t slot, session, key;
/* Some checks close the standard streams. */
static int report;
/* A worker tells its parent here. */
static int on_failure = -1;

#define REQUIRE(condition) do { if (!(condition)) fail(#condition, __LINE__, 0); } while (0)
#define CALL(call) do { ulong_t rv = (call); if (rv) fail(#call, __LINE__, rv); } while (0)

static void fail(const char *what, int line, ulong_t rv) {
    dprintf(report, "line %d: %s: %#lx\n", line, what, rv);
    dprintf(on_failure, "-");
    _exit(1);
}

static void log_in(void) {
    ulong_t slots[8], count = 8, class = 3, template[] = {0, (ulong_t)&class, sizeof class};
    CALL(C_Initialize(NULL));
    CALL(C_GetSlotList(1, slots, &count));
    CALL(C_OpenSession(slot = slots[0], 4, NULL, NULL, &session));
    CALL(C_Login(session, 1, pin, strlen(pin)));
    CALL(C_FindObjectsInit(session, template, 1));
    CALL(C_FindObjects(session, &key, 1, &count));
    CALL(C_FindObjectsFinal(session));
    REQUIRE(count == 1);
}

static void sign(ulong_t in_session, int times) {
    while (times--) {
        ulong_t mechanism[] = {CKM_ECDSA, 0, 0}, length = 64;
        char hash[32] = {1}, signature[64];
        CALL(C_SignInit(in_session, mechanism, key));
        CALL(C_Sign(in_session, hash, sizeof hash, signature, &length));
    }
}

static void *sign_in_own_session(void *times) {
    ulong_t own;
    CALL(C_OpenSession(slot, 4, NULL, NULL, &own));
    sign(own, (int)(long)times);
    return NULL;
}

static void sign_in_threads(int count, long times) {
    pthread_t threads[count];
    for (int i = 0; i < count; i++) REQUIRE(!pthread_create(&threads[i], NULL, sign_in_own_session, (void *)times));
    for (int i = 0; i < count; i++) REQUIRE(!pthread_join(threads[i], NULL));
}

static int count_entries(const char *path) {
    DIR *dir = opendir(path);
    int count = -2;
    while (readdir(dir)) count++;
    closedir(dir);
    return count;
}

static void wait_for_child(void) {
    int status;
    REQUIRE(wait(&status) > 0 && status == 0);
}

/* Closes the module's descriptors, and gives their numbers to sockets. They stay open, and nothing arrives at them. */
static void descriptors(void) {
    log_in();
    for (int round = 0; round < 2; round++) {
        int pairs[8][2];
        char byte;
        sign(session, 20);
        for (int fd = 3; fd < 256; fd++) close(fd);
        for (int i = 0; i < 8; i++) REQUIRE(!socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, pairs[i]));
        if (round == 0) sign(session, 20); else CALL(C_Finalize(NULL));
        for (int i = 0; i < 16; i++) {
            int own = pairs[i / 2][i % 2], peer = pairs[i / 2][1 - i % 2];
            REQUIRE(write(own, "x", 1) == 1 && read(peer, &byte, 1) == 1 && byte == 'x' && read(peer, &byte, 1) < 0);
        }
    }
}

static void standard_streams(void) {
    for (int fd = 0; fd < 256; fd++) close(fd);
    log_in();
    sign_in_threads(4, 20);
    for (int fd = 0; fd < 3; fd++) REQUIRE(fcntl(fd, F_GETFD) < 0);
    for (int fd = 3; fd < 256; fd++) REQUIRE(fcntl(fd, F_GETFD) != 0 /* closed, or FD_CLOEXEC */);
    CALL(C_Finalize(NULL));
    for (int fd = 0; fd < 256; fd++) REQUIRE(fcntl(fd, F_GETFD) < 0);
}

static char *stack_top;

/* The further argument is a member's process, which it kills. */
static void *use_stack(void *unused) {
    stack_top = __builtin_frame_address(0);
    log_in();
    sign(session, 20);
    REQUIRE(!kill(atoi(arguments[0]), SIGKILL));
    sign(session, 50);
    CALL(C_Finalize(NULL));
    return unused;
}

static char *marked_stack(size_t size) {
    /* Old versions of glibc discard private pages of the stack when the thread ends. */
    char *memory = mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    return memset(memory, 0x5a, size);
}

static void require_use_below(char *memory, long limit) {
    while (*memory == 0x5a) memory++;
    dprintf(report, "%ld bytes of stack\n", (long)(stack_top - memory));
    REQUIRE(stack_top - memory <= limit);
}

static pthread_t start_on(char *memory, size_t size, void *(*work)(void *)) {
    pthread_attr_t attributes;
    pthread_t thread;
    REQUIRE(!pthread_attr_init(&attributes) && !pthread_attr_setstack(&attributes, memory, size));
    REQUIRE(!pthread_create(&thread, &attributes, work, NULL));
    return thread;
}

static void stack(void) {
    char *memory = marked_stack(256 * KIB);
    REQUIRE(!pthread_join(start_on(memory, 256 * KIB, use_stack), NULL));
    require_use_below(memory, 16 * KIB);
}

#ifdef __GLIBC__
static void use_stack_of_coroutine(void) { use_stack(NULL); }

/* The stack of its thread has room. */
static void coroutine(void) {
    ucontext_t caller, context;
    REQUIRE(!getcontext(&context));
    context.uc_stack = (stack_t){.ss_sp = marked_stack(32 * KIB), .ss_size = 32 * KIB};
    context.uc_link = &caller;
    char *volatile memory = context.uc_stack.ss_sp;
    makecontext(&context, use_stack_of_coroutine, 0);
    REQUIRE(!swapcontext(&caller, &context));
    require_use_below(memory, 16 * KIB);
}
#endif

static char *own_stack;
static volatile sig_atomic_t inspections;

static void inspect_stack(int signal) {
    char *frame = __builtin_frame_address(0);
    REQUIRE(signal == SIGUSR1 && own_stack < frame && frame < own_stack + KIB * KIB);
    inspections++;
}

/* A garbage collector stops a thread with a signal, and expects to find it on its own stack. */
static void collector(void) {
    struct sigaction action = {.sa_handler = inspect_stack, .sa_flags = SA_RESTART};
    REQUIRE(!sigaction(SIGUSR1, &action, NULL));
    pthread_t thread = start_on(own_stack = marked_stack(KIB * KIB), KIB * KIB, use_stack);
    for (; pthread_tryjoin_np(thread, NULL); usleep(1000)) pthread_kill(thread, SIGUSR1);
    REQUIRE(inspections);
    require_use_below(own_stack, 192 * KIB);
}

static void threads(void) {
    log_in();
    sign(session, 20);
    REQUIRE(count_entries("/proc/self/task") == 1);
    sign_in_threads(400, 25);
}

static void *sign_until_cancelled(void *unused) {
    for (;; pthread_testcancel()) sign_in_own_session((void *)1);
    return unused;
}

static void cancellation(void) {
    log_in();
    for (int round = 0; round < 10; round++) {
        pthread_t thread;
        void *result;
        REQUIRE(!pthread_create(&thread, NULL, sign_until_cancelled, NULL));
        usleep(20000);
        REQUIRE(!pthread_cancel(thread) && !pthread_join(thread, &result) && result == PTHREAD_CANCELED);
    }
    sign(session, 1);
}

static volatile sig_atomic_t alarms;

static void count_alarm(int signal) { alarms = alarms + (signal == SIGALRM); }

/* The further argument is a member's process. Writing to it after its end raises no SIGPIPE. */
static void signals(void) {
    struct sigaction before[NSIG] = {0}, now, on_alarm = {.sa_handler = count_alarm};
    struct itimerval timer = {{0, 500}, {0, 500}};
    sigset_t mask;
    signal(SIGPIPE, SIG_DFL);
    REQUIRE(!sigaction(SIGALRM, &on_alarm, NULL) && !sigemptyset(&mask) && !sigprocmask(SIG_SETMASK, &mask, NULL));
    for (int number = 1; number < NSIG; number++) sigaction(number, NULL, &before[number]);
    REQUIRE(!setitimer(ITIMER_REAL, &timer, NULL));
    log_in();
    while (alarms < 200) sign(session, 20);
    REQUIRE(!kill(atoi(arguments[0]), SIGKILL));
    sign(session, 100);
    for (int number = 1; number < NSIG; number++)
        REQUIRE(sigaction(number, NULL, &now) || now.sa_handler == before[number].sa_handler);
    REQUIRE(!sigprocmask(SIG_SETMASK, NULL, &mask) && sigisemptyset(&mask));
}

#ifndef WITHOUT_MALLINFO2
static long mapped_kib(void) {
    long pages = 0;
    FILE *file = fopen("/proc/self/statm", "r");
    REQUIRE(fscanf(file, "%ld", &pages) == 1 && !fclose(file));
    return pages * getpagesize() / KIB;
}

/* Neither calls nor threads that have ended leave memory behind. */
static void memory(void) {
    REQUIRE(mallopt(M_ARENA_MAX, 1));
    log_in();
    sign_in_threads(1, 200);
    long mapped = mapped_kib(), allocated = (long)mallinfo2().uordblks;
    for (int round = 0; round < 100; round++) sign_in_threads(1, 20);
    dprintf(report, "%ld KiB allocated\n", allocated / KIB);
    REQUIRE(allocated < 2 * KIB * KIB && (long)mallinfo2().uordblks - allocated < 512 * KIB && mapped_kib() - mapped < 2 * KIB);
}
#endif

/* Signs each hash on standard input, and prints the signature. packaging/test/platforms.sh kills members in between. */
static void sign_input(void) {
    unsigned char hash[32], signature[64];
    log_in();
    while (fread(hash, sizeof hash, 1, stdin)) {
        ulong_t mechanism[] = {CKM_ECDSA, 0, 0}, length = sizeof signature;
        CALL(C_SignInit(session, mechanism, key));
        CALL(C_Sign(session, hash, sizeof hash, signature, &length));
        for (ulong_t i = 0; i < length; i++) dprintf(report, "%02x", signature[i]);
        dprintf(report, "\n");
    }
}

static void fork_without_initialize(void) {
    ulong_t mechanism[] = {CKM_ECDSA, 0, 0};
    log_in();
    if (!fork()) _exit(C_SignInit(session, mechanism, key) != CKR_CRYPTOKI_NOT_INITIALIZED);
    wait_for_child();
    sign(session, 1);
}

/* The further argument is their number. Each signs once, and again when all others have. */
static void idle_workers(void) {
    int count = atoi(arguments[0]), done[2], turn[2];
    char byte = 0;
    log_in();
    REQUIRE(!pipe(done) && !pipe(turn));
    for (int worker = 0; worker < count; worker++) {
        pid_t child = fork();
        REQUIRE(child >= 0);
        if (!child) {
            close(turn[1]);
            on_failure = done[1];
            log_in();
            sign(session, 1);
            REQUIRE(write(done[1], "+", 1) == 1);
            if (read(turn[0], &byte, 1) == 1) sign(session, 1);
            _exit(0);
        }
        REQUIRE(read(done[0], &byte, 1) == 1 && byte == '+');
        sign(session, 1);
    }
    for (int worker = 0; worker < count; worker++) {
        REQUIRE(write(turn[1], &byte, 1) == 1);
        wait_for_child();
    }
}

/* The further argument is an empty directory. With one more, a forked worker signs there too. */
static void jail(void) {
    log_in();
    sign(session, 20);
    REQUIRE(!chroot(arguments[0]) && !chdir("/"));
    sign_in_threads(16, 50);
    if (!arguments[1]) return;
    if (!fork()) {
        log_in();
        sign(session, 20);
        _exit(0);
    }
    wait_for_child();
}

int main(int count, char **all) {
    const struct { const char *name; void (*run)(void); } checks[] = {
        {"descriptors", descriptors}, {"standard-streams", standard_streams}, {"stack", stack}, {"threads", threads},
        {"cancellation", cancellation}, {"signals", signals}, {"fork", fork_without_initialize},
        {"idle-workers", idle_workers}, {"chroot", jail}, {"sign-input", sign_input}, {"collector", collector},
#ifdef __GLIBC__
        {"coroutine", coroutine},
#endif
#ifndef WITHOUT_MALLINFO2
        {"memory", memory},
#endif
    };
    report = fcntl(1, F_DUPFD, 500);
    REQUIRE(count >= 4);
    void *module = dlopen(all[1], RTLD_NOW);
    REQUIRE(module);
#define LOAD(name) REQUIRE((*(void **)&name = dlsym(module, #name)))
    LOAD(C_Initialize); LOAD(C_Finalize); LOAD(C_GetSlotList); LOAD(C_OpenSession); LOAD(C_Login);
    LOAD(C_FindObjectsInit); LOAD(C_FindObjects); LOAD(C_FindObjectsFinal); LOAD(C_SignInit); LOAD(C_Sign);
    pin = all[2];
    arguments = all + 4;
    for (size_t i = 0; i < sizeof checks / sizeof *checks; i++) {
        if (strcmp(checks[i].name, all[3])) continue;
        checks[i].run();
        return 0;
    }
    return 2;
}
