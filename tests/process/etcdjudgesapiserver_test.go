//go:build process && long

package process

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestEtcdJudgeAPIServer runs an unmodified kube-apiserver. A client creates objects while the shard moves and each
// node is killed. A watch must report each object exactly once and in order, and an API server that starts afterwards
// must list them all.
func TestEtcdJudgeAPIServer(t *testing.T) {
	needsEtcdJudges(t)
	needProgram(t, "kube-apiserver")
	c := bootstrapWithEtcd(t, cluster.Shape{})
	k := newAPIServer(t, endpoints(c))
	k.start()
	_, startVersion := k.list()

	var createdCount, watchedCount, failedCount atomic.Int64
	var running sync.WaitGroup
	defer running.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	running.Go(func() { k.watch(ctx, startVersion, &watchedCount) })
	createCtx, stopCreating := context.WithCancel(ctx)
	defer stopCreating()
	var creator sync.WaitGroup
	creator.Go(func() {
		for createCtx.Err() == nil {
			failedCount.Add(k.create(ctx, configMapName(createdCount.Load())))
			createdCount.Add(1)
		}
	})
	running.Go(creator.Wait)
	awaitProgress := func() { k.awaitCount(&watchedCount, createdCount.Load()+30) }
	for victim := range c.Nodes {
		awaitProgress()
		c.MoveShardOf(defaultEtcdKey)
		awaitProgress()
		c.Kill(victim)
		awaitProgress()
		c.Start(victim)
		c.WaitReady(victim)
	}
	stopCreating()
	creator.Wait()
	k.awaitCount(&watchedCount, createdCount.Load())
	stop()
	t.Logf("%d objects; %d attempts have failed", createdCount.Load(), failedCount.Load())

	k.process.Kill()
	k.start()
	var want []string
	for i := range createdCount.Load() {
		want = append(want, configMapName(i))
	}
	if got, _ := k.list(); !slices.Equal(got, want) {
		t.Errorf("%d objects were created, and the list has %q", len(want), got)
	}
}

const configMaps = "/api/v1/namespaces/default/configmaps"

func configMapName(n int64) string { return fmt.Sprintf("object-%06d", n) }

// apiServer is a kube-apiserver on loopback, together with a fully privileged client.
type apiServer struct {
	t       *testing.T
	url     string
	args    []string
	client  http.Client
	process *processes.Process
}

// kubeObject holds the fields of an object or a list that the test reads.
type kubeObject struct {
	Metadata struct{ Name, ResourceVersion, Continue string }
	Items    []kubeObject
	// Message is set only in errors.
	Message string
}

func newAPIServer(t *testing.T, endpoints []string) *apiServer {
	ca, files, port := tlstest.NewCA(t, "kubernetes"), tlstest.FilesIn(t.TempDir()), porttest.ReserveBlock(t)
	files.Write(t, ca.Node(t, "127.0.0.1"), ca)
	signingKeyPath := writeSigningKey(t)
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: ca.Pool(), Certificates: []tls.Certificate{ca.User(t, "test").TLS(t)}}}
	t.Cleanup(transport.CloseIdleConnections)
	return &apiServer{t: t, url: fmt.Sprint("https://127.0.0.1:", port), client: http.Client{Transport: transport}, args: []string{
		"--etcd-servers=http://" + strings.Join(endpoints, ",http://"), "--etcd-compaction-interval=10s",
		"--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", fmt.Sprint("--secure-port=", port), "--endpoint-reconciler-type=none",
		"--tls-cert-file=" + files.Cert, "--tls-private-key-file=" + files.Key, "--client-ca-file=" + files.CA, "--authorization-mode=AlwaysAllow",
		"--service-account-key-file=" + signingKeyPath, "--service-account-signing-key-file=" + signingKeyPath, "--service-account-issuer=test",
		"--service-cluster-ip-range=10.0.0.0/24",
	}}
}

// writeSigningKey writes a key that signs service account tokens. An API server does not start without one.
func writeSigningKey(t *testing.T) (path string) {
	t.Helper()
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	path = filepath.Join(t.TempDir(), "signing.key")
	tlstest.Replace(t, path, pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)}))
	return path
}

func (k *apiServer) start() {
	k.t.Helper()
	k.process = processes.Launch(k.t, "kube-apiserver", "kube-apiserver", k.args...)
	wait.NoError(k.t, func() error {
		return errors.Join(k.call(k.t.Context(), "GET", "/readyz", "", nil), k.call(k.t.Context(), "GET", "/api/v1/namespaces/default", "", nil))
	})
}

var errKubeExists = errors.New("the object exists")

// call sends a request. If the function decode is not nil, it receives the body of a successful response.
func (k *apiServer) call(ctx context.Context, method, path, body string, decode func(*json.Decoder) error) error {
	request, err := http.NewRequestWithContext(ctx, method, k.url+path, strings.NewReader(body))
	if err != nil {
		return err
	}
	response, err := k.client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode/100 == 2 && decode != nil {
		return decode(json.NewDecoder(response.Body))
	}
	text, err := io.ReadAll(response.Body)
	switch {
	case response.StatusCode == http.StatusConflict:
		return errKubeExists
	case response.StatusCode/100 != 2:
		return fmt.Errorf("%s %s: %s: %s", method, path, response.Status, text)
	}
	return err
}

// create retries until an object exists, and returns the number of failed attempts.
func (k *apiServer) create(ctx context.Context, name string) (failures int64) {
	for ; tick.Sleep(ctx, 10*time.Millisecond) == nil; failures++ {
		err := k.call(ctx, "POST", configMaps, fmt.Sprintf(`{"metadata": {"name": %q}}`, name), nil)
		wasCreatedEarlier := failures > 0 && errors.Is(err, errKubeExists)
		if err == nil || wasCreatedEarlier {
			break
		}
		k.t.Logf("create %s: %v", name, err)
	}
	return failures
}

// list pages through all objects, and returns their names and the resource version.
func (k *apiServer) list() (names []string, version string) {
	k.t.Helper()
	for continueToken := ""; ; {
		var page kubeObject
		if err := k.call(k.t.Context(), "GET", configMaps+"?limit=100&continue="+url.QueryEscape(continueToken), "", func(d *json.Decoder) error { return d.Decode(&page) }); err != nil {
			k.t.Fatal(err)
		}
		for _, item := range page.Items {
			names = append(names, item.Metadata.Name)
		}
		if continueToken = page.Metadata.Continue; continueToken == "" {
			return names, page.Metadata.ResourceVersion
		}
	}
}

// watch counts the objects that are created after a version, until ctx ends.
func (k *apiServer) watch(ctx context.Context, version string, watchedCount *atomic.Int64) {
	for tick.Sleep(ctx, 100*time.Millisecond) == nil {
		err := k.call(ctx, "GET", configMaps+"?watch=true&resourceVersion="+version, "", func(d *json.Decoder) error {
			for {
				var e struct {
					Type   string
					Object kubeObject
				}
				if err := d.Decode(&e); err != nil {
					return err
				}
				if e.Type == "ERROR" {
					return errors.New(e.Object.Message)
				}
				if want := configMapName(watchedCount.Add(1) - 1); e.Type != "ADDED" || e.Object.Metadata.Name != want {
					k.t.Errorf("the watch reported %s %s, want ADDED %s", e.Type, e.Object.Metadata.Name, want)
				}
				version = e.Object.Metadata.ResourceVersion
			}
		})
		if ctx.Err() == nil {
			k.t.Logf("the watch begins again: %v", err)
		}
	}
}

func (k *apiServer) awaitCount(watchedCount *atomic.Int64, want int64) {
	k.t.Helper()
	wait.NoError(k.t, func() error {
		if n := watchedCount.Load(); n < want {
			return fmt.Errorf("the watch has reported %d of %d objects", n, want)
		}
		return nil
	})
}
