// Protogen generates Go code from .proto files, with the plugins that go.mod pins. It needs no
// tools besides Go.
//
//	go run github.com/flotilla-kv/flotilla/internal/testkit/protogen ROOT FILE...
//
// ROOT is the import root of the .proto files. The FILEs are relative to it. The output goes into
// their directories.
//
// It replaces protoc, a C++ program that go.mod cannot pin, and buf, which has more dependencies than Flotilla.
package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"

	"github.com/bufbuild/protocompile"
	"github.com/bufbuild/protocompile/protoutil"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/pluginpb"
)

func main() {
	if len(os.Args) < 3 {
		fmt.Fprintln(os.Stderr, "usage: protogen ROOT FILE...")
		os.Exit(2)
	}
	if err := run(os.Args[1], os.Args[2:]); err != nil {
		fmt.Fprintln(os.Stderr, "protogen:", err)
		os.Exit(1)
	}
}

// plugin is a protoc plugin.
type plugin struct {
	name      string
	parameter string
	// onlyFiles lists the base names of the files to run the plugin on. If it is nil, the plugin runs on all files.
	onlyFiles []string
}

// plugins generate the messages, the services, and an encoding without reflection for the most
// frequent messages. With the feature unmarshal_unsafe, a decoded message shares memory with the encoded bytes.
var plugins = []plugin{
	{name: "protoc-gen-go"},
	{name: "protoc-gen-go-grpc"},
	{name: "protoc-gen-go-vtproto", parameter: ",features=marshal+size+unmarshal+unmarshal_unsafe", onlyFiles: []string{"kv.proto"}},
	{name: "protoc-gen-go-vtproto", parameter: ",features=marshal+size+unmarshal_unsafe+pool" + pooled("RaftBatch", "RaftMessage", "AppendEntries", "AppendEntriesReply", "RaftEntry"), onlyFiles: []string{"raft.proto"}},
	{name: "protoc-gen-go-vtproto", parameter: ",features=marshal+size+unmarshal_unsafe", onlyFiles: []string{"pubsub.proto"}},
}

// pooled returns the plugin parameter that generates a pool for each of the given message types.
func pooled(messages ...string) (parameter string) {
	for _, m := range messages {
		parameter += ",pool=github.com/flotilla-kv/flotilla/api/flotilla/v1." + m
	}
	return parameter
}

func (p plugin) files(allFiles []string) []string {
	if p.onlyFiles == nil {
		return allFiles
	}
	return slices.DeleteFunc(slices.Clone(allFiles), func(file string) bool { return !slices.Contains(p.onlyFiles, path.Base(file)) })
}

func run(root string, files []string) error {
	descriptors, err := compile(root, files)
	if err != nil {
		return err
	}
	for _, plugin := range plugins {
		request := &pluginpb.CodeGeneratorRequest{
			FileToGenerate: plugin.files(files),
			Parameter:      proto.String("paths=source_relative" + plugin.parameter),
			ProtoFile:      descriptors,
		}
		response, err := generate(plugin.name, request)
		if err != nil {
			return fmt.Errorf("%s: %w", plugin.name, err)
		}
		for _, file := range response.File {
			name := filepath.Join(root, filepath.FromSlash(file.GetName()))
			if err := os.WriteFile(name, []byte(file.GetContent()), 0o644); err != nil {
				return err
			}
		}
	}
	return nil
}

// compile parses the files into descriptors with comments.
func compile(root string, files []string) ([]*descriptorpb.FileDescriptorProto, error) {
	compiler := protocompile.Compiler{
		Resolver:       &protocompile.SourceResolver{ImportPaths: []string{root}},
		SourceInfoMode: protocompile.SourceInfoStandard,
	}
	linked, err := compiler.Compile(context.Background(), files...)
	if err != nil {
		return nil, err
	}
	var descriptors []*descriptorpb.FileDescriptorProto
	for _, file := range linked {
		descriptors = append(descriptors, protoutil.ProtoFromFileDescriptor(file))
	}
	return descriptors, nil
}

// generate runs a plugin in the way that protoc does.
func generate(plugin string, request *pluginpb.CodeGeneratorRequest) (*pluginpb.CodeGeneratorResponse, error) {
	input, err := proto.Marshal(request)
	if err != nil {
		return nil, err
	}
	command := exec.Command("go", "tool", plugin)
	command.Stdin = bytes.NewReader(input)
	command.Stderr = os.Stderr
	output, err := command.Output()
	if err != nil {
		return nil, err
	}
	response := new(pluginpb.CodeGeneratorResponse)
	if err := proto.Unmarshal(output, response); err != nil {
		return nil, err
	}
	if response.Error != nil {
		return nil, fmt.Errorf("%s", response.GetError())
	}
	return response, nil
}
