/* A STAND-IN for libcuda.so.1. INIT is the expression that cuInit returns, and GPUS the number of GPUs. */
#include <signal.h>
#include <unistd.h>

int cuInit(unsigned flags) { return flags ? 1 : (INIT); }

int cuDeviceGetCount(int *count) {
    *count = GPUS;
    return 0;
}

int cuGetErrorName(int error, const char **name) {
    *name = error == 3 ? "CUDA_ERROR_NOT_INITIALIZED" : NULL;
    return !*name;
}
