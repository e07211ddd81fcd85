//go:build process && long

package process

import (
	"bytes"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestLimits checks that keys and values over the limits get a clear error at the Redis port, and change nothing.
func TestLimits(t *testing.T) {
	t.Parallel()
	d := processes.BootstrapDev(t, 3, cluster.Shape{})
	client := d.Redis(0)
	oversizedValue := strings.Repeat("v", 64<<20+1)
	if err := client.Set(t.Context(), "big", oversizedValue, 0).Err(); err == nil {
		t.Error("a string over 64 MiB was accepted at the Redis port")
	}
	client = d.Redis(0)
	if err := client.Set(t.Context(), strings.Repeat("k", 65_536), "v", 0).Err(); err == nil || !strings.HasPrefix(err.Error(), "UNSUPPORTED") {
		t.Errorf("a key of 65,536 bytes: %v, want UNSUPPORTED", err)
	}
	if err := client.Set(t.Context(), strings.Repeat("k", 65_535), "v", 0).Err(); err != nil {
		t.Errorf("a key of 65,535 bytes is within the limit: %v", err)
	}
	if err := client.Set(t.Context(), "full", oversizedValue[:64<<20], 0).Err(); err != nil {
		t.Errorf("a string of 64 MiB is within the limit: %v", err)
	}
	if n, err := client.DBSize(t.Context()).Result(); err != nil || n != 2 {
		t.Errorf("%d keys (%v), want the 2 within the limits", n, err)
	}
}

// TestForeignProtocols sends the wrong protocol or garbage to each port of a node. The node must keep serving.
func TestForeignProtocols(t *testing.T) {
	t.Parallel()
	d := processes.BootstrapDev(t, 3, cluster.Shape{})
	noise := bytes.Repeat([]byte{0xff, 0x00, 0x0d, 0x0a}, 4096)
	for _, c := range []struct{ addr, payload string }{
		{d.RESP(0), "POST / HTTP/1.1\r\nHost: x\r\n\r\n"},
		{d.RESP(0), "*99999999\r\n"},
		{d.RESP(0), "*1\r\n$4294967295\r\n"},
		{d.RESP(0), string(noise)},
		{d.GRPC(0), "*1\r\n$4\r\nPING\r\n"},
		{d.GRPC(0), string(noise)},
		{d.Gossip(0), string(noise)},
		{d.HTTP(0), string(noise)},
	} {
		conn, err := net.DialTimeout("tcp", c.addr, wait.Deadline)
		if err != nil {
			t.Fatal(err)
		}
		conn.SetDeadline(time.Now().Add(2 * time.Second))
		io.WriteString(conn, c.payload)
		io.Copy(io.Discard, io.LimitReader(conn, 1<<16))
		conn.Close()
	}
	client := d.Redis(0)
	if err := client.Set(t.Context(), "k", "v", 0).Err(); err != nil {
		t.Errorf("SET failed after the invalid input: %v", err)
	}
	for _, path := range []string{"/healthz", "/readyz", "/metrics"} {
		if status, body := d.HTTPGet(0, path); status != http.StatusOK {
			t.Errorf("GET %s returned %d %s, want 200", path, status, body)
		}
	}
}
