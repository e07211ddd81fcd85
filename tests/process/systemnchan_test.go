//go:build process && long

package process

import (
	"bufio"
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

const (
	nginx       = "/usr/sbin/nginx"
	nchanModule = "/usr/lib/nginx/modules/ngx_nchan_module.so"
	// nchanChannels is large enough for each node to have the slots of some channels.
	nchanChannels = 12
)

// TestSystemNchan publishes messages at one nginx, and receives them at another. Nchan is a client of Redis Cluster,
// with its own parser of CLUSTER NODES. Its scripts store each message, count subscribers, and publish.
func TestSystemNchan(t *testing.T) {
	needProgram(t, nginx)
	if _, err := os.Stat(nchanModule); err != nil {
		t.Skip("SKIPPED: libnginx-mod-nchan is not installed")
	}
	runIsolated(t, func(t *testing.T) {
		c := processes.Bootstrap(t, 3, cluster.Shape{Shards: 4})
		waitAdvertised(t, c, 0, 1, 2)
		sender, receiver := startNchan(t, c, "sender"), startNchan(t, c, "receiver")
		inbox := receiver.subscribe()
		// publishOnce fails the test if Nchan refuses a message.
		publishOnce := func(message string) {
			t.Helper()
			for channel := range nchanChannels {
				if err := sender.publish(channel, message, wait.Deadline); err != nil {
					t.Fatal(err)
				}
			}
			inbox.await(t, message)
		}
		// publishWhenConnected waits for Nchan, which refuses messages while it lacks a node, as on Redis Cluster. It may
		// also leave a request unanswered when it connects again.
		publishWhenConnected := func(message string) {
			t.Helper()
			for channel := range nchanChannels {
				wait.NoError(t, func() error { return sender.publish(channel, message, 5*time.Second) })
			}
			inbox.await(t, message)
		}

		publishWhenConnected("first")
		publishOnce("second")
		for channel := range 4 {
			key := fmt.Sprintf("{channel:/%d}", channel)
			if found, err := c.Redis(0).Exists(t.Context(), key).Result(); found != 1 {
				t.Fatalf("Nchan has no key %s (%v)", key, err)
			}
			c.MoveShardOf(key)
			publishOnce(fmt.Sprint("after move ", channel))
		}

		c.Kill(c.BusiestNode())
		publishWhenConnected("after the kill")

		// A new subscriber gets the stored messages.
		late := startNchan(t, c, "late").subscribe()
		for _, message := range []string{"first", "after move 3", "after the kill"} {
			late.await(t, message)
		}
	})
}

// nchanConfig has two timeouts that differ from the defaults. The first suits a busy machine. The second keeps Nchan
// from starting anew after 30 seconds, so it recovers only if CLUSTER NODES tells it that a node has failed.
const nchanConfig = `
load_module %[1]s;
daemon off;
user root;
pid %[2]s/pid;
events {}
http {
  access_log off;
  client_body_temp_path %[2]s/bodies;
  upstream store {
    nchan_redis_server %[4]s;
    nchan_redis_server %[5]s;
    nchan_redis_server %[6]s;
    nchan_redis_command_timeout 2m;
    nchan_redis_cluster_max_failing_time 1h;
  }
  server {
    listen %[3]s;
    nchan_channel_id $arg_channel;
    nchan_message_buffer_length 1000;
    location /publish { nchan_publisher; nchan_redis_pass store; }
    location /subscribe { nchan_subscriber eventsource; nchan_redis_pass store; }
  }
}
`

// nchan is one nginx with the module Nchan.
type nchan struct {
	t    *testing.T
	addr string
}

func startNchan(t *testing.T, c *processes.Cluster, name string) *nchan {
	t.Helper()
	n, dir := &nchan{t: t, addr: fmt.Sprint("127.0.0.1:", porttest.ReserveBlock(t))}, t.TempDir()
	config := fmt.Sprintf(nchanConfig, nchanModule, dir, n.addr, c.FinderAddr(0), c.FinderAddr(1), c.FinderAddr(2))
	path := filepath.Join(dir, "nginx.conf")
	if err := os.WriteFile(path, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	// SIGKILL would leave the worker behind, but a process namespace ends with its first process.
	processes.Launch(t, "unshare", name, "--pid", "--fork", "--kill-child", nginx, "-e", "stderr", "-c", path,
		"-g", "error_log stderr warn;")
	return n
}

func (n *nchan) url(path string, channel int) string {
	return fmt.Sprintf("http://%s/%s?channel=%d", n.addr, path, channel)
}

func (n *nchan) publish(channel int, message string, timeout time.Duration) error {
	return checkHTTPStatus(timeout, http.MethodPost, n.url("publish", channel), message, http.StatusCreated, http.StatusAccepted)
}

// subscribe listens on all channels until the test ends.
func (n *nchan) subscribe() *nchanInbox {
	inbox := new(nchanInbox)
	var listeners sync.WaitGroup
	n.t.Cleanup(listeners.Wait)
	for channel := range nchanChannels {
		listeners.Go(func() { inbox.listen(n.t.Context(), n.url("subscribe", channel), channel) })
	}
	return inbox
}

// nchanInbox holds the messages that subscribers have received.
type nchanInbox struct {
	// received has keys of the type nchanMessage.
	received sync.Map
}

type nchanMessage struct {
	channel int
	text    string
}

// listen reads server-sent events. Like a browser, it connects again if the stream ends, and names its last event.
func (in *nchanInbox) listen(ctx context.Context, url string, channel int) {
	var lastID string
	// A subscriber that gives up lacks the later messages, which await reports.
	_ = wait.Poll(isolatedTimeMax, func() error {
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
		if err != nil || ctx.Err() != nil {
			return nil
		}
		request.Header.Set("Accept", "text/event-stream")
		if lastID != "" {
			request.Header.Set("Last-Event-ID", lastID)
		}
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			return err
		}
		defer response.Body.Close()
		var id string
		for lines := bufio.NewScanner(response.Body); lines.Scan(); {
			switch field, value, _ := strings.Cut(lines.Text(), ": "); field {
			case "id":
				id = value
			case "data":
				in.received.Store(nchanMessage{channel, value}, true)
				lastID = id
			}
		}
		return fmt.Errorf("the stream has ended, with the status %s", response.Status)
	})
}

// await waits until a message has arrived on all channels.
func (in *nchanInbox) await(t *testing.T, text string) {
	t.Helper()
	wait.NoError(t, func() error {
		for channel := range nchanChannels {
			if _, ok := in.received.Load(nchanMessage{channel, text}); !ok {
				return fmt.Errorf("channel %d has not delivered %q", channel, text)
			}
		}
		return nil
	})
}
