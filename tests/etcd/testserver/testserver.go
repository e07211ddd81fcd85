//go:build judges

// Package testserver replaces k8s.io/apiserver/pkg/storage/etcd3/testserver,
// which starts an etcd for each test. This one creates a virtual etcd in a
// running cluster. It reads three environment variables:
//
//	JUDGE_FLOTILLA   the path of the flotilla binary
//	JUDGE_SERVERS    the gRPC addresses of the nodes, separated by commas
//	JUDGE_ENDPOINTS  their etcd addresses, separated by commas
package testserver

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
)

// etcdCount counts the virtual etcds of this process.
var etcdCount atomic.Int64

// RunEtcd creates a virtual etcd and returns a client of it. Of the configuration, it uses only WatchProgressNotifyInterval.
// Successive clients connect to different nodes, so that most do not talk to the leader.
func RunEtcd(t testing.TB, changes ...func(*embed.Config)) *kubernetes.Client {
	t.Helper()
	var config embed.Config
	for _, change := range changes {
		change(&config)
	}
	number := int(etcdCount.Add(1))
	name := fmt.Sprintf("storage-%d-%d", os.Getpid(), number)
	args := []string{"etcd", "create", name, "--server", os.Getenv("JUDGE_SERVERS")}
	if config.WatchProgressNotifyInterval != 0 {
		args = append(args, "--progress-interval", config.WatchProgressNotifyInterval.String())
	}
	if out, err := exec.Command(os.Getenv("JUDGE_FLOTILLA"), args...).CombinedOutput(); err != nil {
		t.Fatalf("flotilla %s: %v\n%s", strings.Join(args, " "), err, out)
	}

	endpoints := strings.Split(os.Getenv("JUDGE_ENDPOINTS"), ",")
	client, err := kubernetes.New(clientv3.Config{
		Endpoints:   []string{endpoints[number%len(endpoints)]},
		DialTimeout: 30 * time.Second,
		DialOptions: []grpc.DialOption{grpc.WithAuthority(name)},
		Logger:      zap.NewNop(),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })

	// The tests count the client's reads through these recorders.
	lists := storagetesting.NewKubernetesRecorder(client.Kubernetes)
	client.Kubernetes, client.KV = lists, storagetesting.NewKVRecorder(client.KV, lists)
	return client
}
