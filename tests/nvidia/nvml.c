/* A STAND-IN for NVIDIA's management library that reports one GPU. It has what the container runtime calls. */
#include <stdio.h>
#include <string.h>

enum { SUCCESS = 0, NOT_SUPPORTED = 3 };

struct pci_info {
    char legacy_bus_id[16];
    unsigned domain, bus, device, device_id, subsystem_id;
    char bus_id[32];
};

static int gpu;

static int put_text(char *to, unsigned size, const char *text) { snprintf(to, size, "%s", text); return SUCCESS; }

int nvmlInit_v2(void) { return SUCCESS; }
int nvmlShutdown(void) { return SUCCESS; }
const char *nvmlErrorString(int code) { return "stand-in"; }
int nvmlSystemGetDriverVersion(char *to, unsigned size) { return put_text(to, size, DRIVER_VERSION); }
int nvmlDeviceGetCount_v2(unsigned *count) { *count = 1; return SUCCESS; }
int nvmlDeviceGetHandleByIndex_v2(unsigned index, void **handle) { *handle = &gpu; return SUCCESS; }
int nvmlDeviceGetHandleByUUID(const char *uuid, void **handle) { *handle = &gpu; return SUCCESS; }
int nvmlDeviceGetName(void *handle, char *to, unsigned size) { return put_text(to, size, "stand-in"); }
int nvmlDeviceGetUUID(void *handle, char *to, unsigned size) { return put_text(to, size, "GPU-00000000-0000-0000-0000-000000000000"); }
int nvmlDeviceGetIndex(void *handle, unsigned *index) { *index = 0; return SUCCESS; }
int nvmlDeviceGetMinorNumber(void *handle, unsigned *minor) { *minor = 0; return SUCCESS; }
int nvmlDeviceGetMigMode(void *handle, unsigned *current, unsigned *pending) { return NOT_SUPPORTED; }
int nvmlDeviceGetMaxMigDeviceCount(void *handle, unsigned *count) { *count = 0; return SUCCESS; }
int nvmlDeviceIsMigDeviceHandle(void *handle, unsigned *is_mig) { *is_mig = 0; return SUCCESS; }
int nvmlDeviceGetPciInfo_v3(void *handle, struct pci_info *info) {
    memset(info, 0, sizeof *info);
    return put_text(info->bus_id, sizeof info->bus_id, "00000000:01:00.0");
}
