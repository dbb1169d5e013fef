// A STAND-IN for Kata's shim. It is containerd's shim for runc, so it starts containers and no virtual machine.
// scripts/k3s-programs.sh builds it.
package main

import (
	"context"
	"os"

	task "github.com/containerd/containerd/api/runtime/task/v3"
	"github.com/containerd/containerd/api/types/runc/options"
	runtimeoptions "github.com/containerd/containerd/api/types/runtimeoptions/v1"
	"github.com/containerd/containerd/v2/cmd/containerd-shim-runc-v2/manager"
	_ "github.com/containerd/containerd/v2/cmd/containerd-shim-runc-v2/task/plugin"
	"github.com/containerd/containerd/v2/pkg/shim"
	"github.com/containerd/containerd/v2/plugins"
	"github.com/containerd/plugin"
	"github.com/containerd/plugin/registry"
	"github.com/containerd/ttrpc"
	"github.com/containerd/typeurl/v2"
)

func main() {
	registry.Register(&plugin.Registration{
		Type: plugins.TTRPCPlugin,
		ID:   "kata",
		InitFn: func(loaded *plugin.InitContext) (any, error) {
			runc, err := loaded.GetByID(plugins.TTRPCPlugin, "task")
			if err != nil {
				return nil, err
			}
			return adapter{runc.(task.TTRPCTaskService)}, nil
		},
	})
	shim.RunShim(context.Background(), manager.NewShimManager("io.containerd.kata.v2"))
}

type adapter struct{ runc task.TTRPCTaskService }

// Kata's shim serves version 2 of the task API, and runc's only version 3. Their messages are the same.
func (a adapter) RegisterTTRPC(server *ttrpc.Server) error {
	server.Register("containerd.task.v2.Task", map[string]ttrpc.Method{"Kill": serve(a.runc.Kill), "Wait": serve(a.runc.Wait)})
	return nil
}

func serve[Request, Reply any](call func(context.Context, *Request) (Reply, error)) ttrpc.Method {
	return func(ctx context.Context, read func(any) error) (any, error) {
		var request Request
		if err := read(&request); err != nil {
			return nil, err
		}
		return call(ctx, &request)
	}
}

func (adapter) UnaryServerInterceptor() ttrpc.UnaryServerInterceptor {
	return func(ctx context.Context, read ttrpc.Unmarshaler, _ *ttrpc.UnaryServerInfo, method ttrpc.Method) (any, error) {
		return method(ctx, func(request any) error {
			err := read(request)
			if create, ok := request.(*task.CreateTaskRequest); ok && err == nil {
				return acceptContainer(create)
			}
			return err
		})
	}
}

// Requires Kata's configuration file, leaves a mark in the container's bundle, and replaces Kata's options with runc's.
func acceptContainer(request *task.CreateTaskRequest) (err error) {
	var kata runtimeoptions.Options
	if err = typeurl.UnmarshalTo(request.Options, &kata); err != nil {
		return err
	}
	if _, err = os.Stat(kata.ConfigPath); err != nil {
		return err
	}
	if err = os.WriteFile(request.Bundle+"/kata-stand-in", nil, 0o644); err != nil {
		return err
	}
	request.Options, err = typeurl.MarshalAnyToProto(&options.Options{NoNewKeyring: true})
	return err
}
