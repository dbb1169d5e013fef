/* Starts CUDA, and prints one line with the result. The agent embeds this program and runs it for `muster verify`, because
 * a static program cannot load NVIDIA's library, which needs glibc.
 *
 *   cuda-check LIBRARY
 */
#include <dlfcn.h>
#include <stdio.h>
#include <stdlib.h>

static void *library;

static void *require_loaded(void *address) {
    if (address) return address;
    printf("cannot load CUDA: %s\n", dlerror());
    exit(1);
}

static void *find_function(const char *name) { return require_loaded(dlsym(library, name)); }

static void require_success(const char *function, int result) {
    if (result == 0) return;
    int (*get_name)(int, const char **) = find_function("cuGetErrorName");
    const char *name = NULL;
    get_name(result, &name);
    printf("%s failed with error %d (%s)\n", function, result, name ? name : "unknown");
    exit(1);
}

int main(int count, char **arguments) {
    if (count != 2) return 2;
    library = require_loaded(dlopen(arguments[1], RTLD_NOW));
    int (*init)(unsigned) = find_function("cuInit");
    int (*count_gpus)(int *) = find_function("cuDeviceGetCount");
    int gpus = 0;
    require_success("cuInit", init(0));
    require_success("cuDeviceGetCount", count_gpus(&gpus));
    printf("cuInit found %d GPU%s\n", gpus, gpus == 1 ? "" : "s");
    return gpus == 0;
}
