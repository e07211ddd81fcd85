package node

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
)

// load is a set of clients that increment keys until they are stopped. No call may fail.
type load struct {
	t       *testing.T
	client  *client.Client
	cancel  context.CancelFunc
	callers sync.WaitGroup

	mu    sync.Mutex // guards acked
	acked map[string]int
}

// startIncrements starts a load. Each caller pauses after each call.
func startIncrements(t *testing.T, clients []*client.Client, keys []string, callers int, pause time.Duration) *load {
	ctx, cancel := context.WithCancel(t.Context())
	l := &load{t: t, client: clients[0], cancel: cancel, acked: make(map[string]int)}
	t.Cleanup(l.callers.Wait)
	for i := range callers {
		l.callers.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(pause) {
				key := keys[rand.IntN(len(keys))]
				if _, err := clients[i%len(clients)].Incr(context.WithoutCancel(ctx), key, 1); err != nil {
					t.Errorf("an increment failed: %v", err)
					return
				}
				l.mu.Lock()
				l.acked[key]++
				l.mu.Unlock()
			}
		})
	}
	return l
}

// stop ends the load, and checks that each increment was applied exactly once.
func (l *load) stop() {
	l.t.Helper()
	l.cancel()
	l.callers.Wait()
	if len(l.acked) == 0 {
		l.t.Error("no increment was acknowledged")
	}
	for key, n := range l.acked {
		if got, err := l.client.Get(l.t.Context(), key); err != nil || string(got.Value) != fmt.Sprint(n) {
			l.t.Errorf("%s: %d increments were acknowledged, it holds %q: %v", key, n, got.Value, err)
		}
	}
}

// numberedKeys returns count keys that consist of prefix and a number.
func numberedKeys(prefix string, count int) (keys []string) {
	for i := range count {
		keys = append(keys, fmt.Sprint(prefix, i))
	}
	return keys
}
