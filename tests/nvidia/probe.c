/* Runs in a container: loads libcuda as a CUDA program does, and looks for the device files. */
#include <dlfcn.h>
#include <stdio.h>
#include <unistd.h>

int main(void) {
    void *cuda = dlopen("libcuda.so.1", RTLD_NOW);
    if (!cuda) {
        puts(dlerror());
        return 1;
    }
    int (*get_version)(int *) = dlsym(cuda, "cuDriverGetVersion");
    int version = 0;
    if (get_version(&version) || access("/dev/nvidia0", F_OK) || access("/dev/nvidia-uvm", F_OK)) return 2;
    printf("a container loads libcuda for CUDA %d.%d\n", version / 1000, version % 1000 / 10);
}
