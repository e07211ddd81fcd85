package s3

import (
	"context"
	"fmt"
	"log"
	"net"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"
	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/versity/versitygw/backend/meta"
	"github.com/versity/versitygw/backend/posix"
	"github.com/versity/versitygw/embedgw"
	"github.com/versity/versitygw/s3api"
)

const user, secret = "user", "secret-of-the-user"

// dialer connects to a server.
type dialer func(ctx context.Context, network, address string) (net.Conn, error)

// eachServer runs a test with an empty bucket on each server, behind a proxy.
func eachServer(t *testing.T, test func(t *testing.T, p *proxy)) {
	t.Setenv("AWS_ACCESS_KEY_ID", user)
	t.Setenv("AWS_SECRET_ACCESS_KEY", secret)
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", filepath.Join(t.TempDir(), "none"))
	for name, dial := range map[string]dialer{"memory": dialMemory(t), "versitygw": dialGateway} {
		t.Run(name, func(t *testing.T) {
			p := newProxy(t, dial)
			makeBucket(t, p)
			test(t, p)
		})
	}
}

func dialMemory(t *testing.T) dialer {
	server := httptest.NewServer(gofakes3.New(s3mem.New(), gofakes3.WithLogger(gofakes3.DiscardLog())).Server())
	t.Cleanup(server.Close)
	return func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, server.Listener.Addr().String())
	}
}

var bucketCount atomic.Int64

func makeBucket(t *testing.T, p *proxy) {
	t.Helper()
	client, err := minio.New(p.Listener.Addr().String(), &minio.Options{Creds: credentials.NewStaticV4(user, secret, ""), Region: "us-east-1"})
	if err != nil {
		t.Fatal(err)
	}
	p.bucket = fmt.Sprint("bucket-", bucketCount.Add(1))
	if err := client.MakeBucket(t.Context(), p.bucket, minio.MakeBucketOptions{}); err != nil {
		t.Fatal(err)
	}
}

// gatewaySocket is the Unix socket of versitygw, the real S3 server. All tests share that server, because a process can
// run only one.
var gatewaySocket string

func dialGateway(ctx context.Context, _, _ string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "unix", gatewaySocket)
}

func TestMain(m *testing.M) {
	dir, err := os.MkdirTemp("", "s3-")
	if err != nil {
		log.Fatal(err)
	}
	stop, err := startGateway(dir)
	if err != nil {
		log.Fatal(err)
	}
	code := m.Run()
	stop()
	os.RemoveAll(dir)
	os.Exit(code)
}

func startGateway(dir string) (stop func(), err error) {
	gatewaySocket = filepath.Join(dir, "socket")
	objects, attributes := filepath.Join(dir, "objects"), filepath.Join(dir, "attributes")
	if err := os.Mkdir(objects, 0o700); err != nil {
		return nil, err
	}
	if err := os.Mkdir(attributes, 0o700); err != nil {
		return nil, err
	}
	store, err := meta.NewSideCar(attributes)
	if err != nil {
		return nil, err
	}
	backend, err := posix.New(objects, store, posix.PosixOpts{SideCarDir: attributes})
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	ready, exitErr := make(chan struct{}), make(chan error, 1)
	go func() {
		exitErr <- embedgw.RunVersityGW(ctx, backend, &embedgw.Config{RootUserAccess: user, RootUserSecret: secret, Ports: []string{gatewaySocket},
			MaxConnections: 1000, MaxRequests: 1000, MultipartMaxParts: 10000, Quiet: true, KeepAlive: true,
			S3Options: []s3api.Option{s3api.WithOnListen(func() { close(ready) })}})
	}()
	select {
	case <-ready:
		return func() { cancel(); <-exitErr }, nil
	case err := <-exitErr:
		cancel()
		return nil, err
	}
}
