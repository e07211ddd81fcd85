//go:build process && long

package process

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"

	_ "github.com/flotilla-kv/flotilla/internal/etcd/lockpb" // registers its descriptors
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestEtcdJudgeFields sends the calls of etcd-calls.txt to a virtual etcd and to the pinned release of etcd, and
// compares each field of the responses.
func TestEtcdJudgeFields(t *testing.T) {
	needsEtcdJudges(t)
	calls, err := os.ReadFile("etcd-calls.txt")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	runGoInEtcdModule(t, "build", "-o", filepath.Join(dir, "etcd"), "go.etcd.io/etcd/server/v3")
	t.Setenv("PATH", dir+string(filepath.ListSeparator)+os.Getenv("PATH"))
	_, realEtcd := startRealEtcd(t, t.TempDir())
	d, _ := startEtcdDev(t, cluster.Shape{})
	d.MustRun("etcd", "create", "default")
	etcdConn, virtualConn := d.ConnWithTLS(strings.TrimPrefix(realEtcd[1], "http://"), nil), d.ConnWithTLS(d.Etcd(0), nil)
	for line := range strings.Lines(string(calls)) {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}
		call := parseEtcdCall(t, line)
		want, got := call.responseFrom(t, etcdConn), call.responseFrom(t, virtualConn)
		if mustDiffer := slices.Contains(call.ignoredFields, "*"); mustDiffer != (got != want) {
			t.Errorf("%s\netcd:    %s\nvirtual: %s", line, want, got)
		}
	}
}

// etcdCall is a line of etcd-calls.txt.
type etcdCall struct {
	path          string
	method        protoreflect.MethodDescriptor
	request       *dynamicpb.Message
	responseCount int
	// ignoredFields names the fields that are not compared. "*" means that the responses are known to differ.
	ignoredFields []string
}

func parseEtcdCall(t *testing.T, line string) etcdCall {
	t.Helper()
	columns := strings.Split(line+"||", "|")
	name, count, _ := strings.Cut(strings.TrimSpace(columns[0]), " ")
	service, _, _ := strings.Cut(name, ".")
	wirePackage, descriptorPackage := "etcdserverpb.", "etcdserverpb."
	if service == "Lock" || service == "Election" {
		wirePackage, descriptorPackage = "v3"+strings.ToLower(service)+"pb.", "flotilla.etcdlock."
	}
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(descriptorPackage + name))
	if err != nil {
		t.Fatalf("%s: %v", line, err)
	}
	c := etcdCall{path: "/" + wirePackage + strings.Replace(name, ".", "/", 1), method: d.(protoreflect.MethodDescriptor)}
	c.ignoredFields = append(strings.Fields(columns[2]), "cluster_id", "member_id", "raft_term")
	c.responseCount, _ = strconv.Atoi(count) // 0 if the line has no count
	c.request = dynamicpb.NewMessage(c.method.Input())
	if err := prototext.Unmarshal([]byte(columns[1]), c.request); err != nil {
		t.Fatalf("%s: %v", line, err)
	}
	return c
}

// responseFrom sends the call to a server, and returns the responses or the error as text.
func (c etcdCall) responseFrom(t *testing.T, server *grpc.ClientConn) (text string) {
	ctx, cancel := context.WithTimeout(t.Context(), wait.Deadline)
	defer cancel()
	streamDesc := &grpc.StreamDesc{ClientStreams: c.method.IsStreamingClient(), ServerStreams: c.method.IsStreamingServer()}
	stream, err := server.NewStream(ctx, streamDesc, c.path)
	if err != nil {
		t.Fatal(err)
	}
	stream.SendMsg(c.request) // RecvMsg reports any error
	for range max(c.responseCount, 1) {
		response := dynamicpb.NewMessage(c.method.Output())
		if err := stream.RecvMsg(response); err != nil {
			return text + fmt.Sprint(status.Code(err), ": ", status.Convert(err).Message())
		}
		protorange.Range(response, func(p protopath.Values) error {
			if m, ok := p.Index(-1).Value.Interface().(protoreflect.Message); ok {
				for _, name := range c.ignoredFields {
					if field := m.Descriptor().Fields().ByName(protoreflect.Name(name)); field != nil {
						m.Clear(field)
					}
				}
			}
			return nil
		})
		text += "{" + prototext.MarshalOptions{}.Format(response) + "}"
	}
	return text
}
