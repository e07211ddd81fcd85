package client

import (
	"errors"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
)

func TestThereIsNoOwnerBelowLevel6(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.withLock(func() { f.level = protocol.Level5 })
		if _, err := f.client(Options{}).NewOwner(t.Context()); !errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(), "upgrade finish") {
			t.Errorf("got %v, want ErrInvalid with the remedy", err)
		}
		f.withLock(func() {
			if f.requestCount != 0 {
				t.Errorf("the node got %d requests, want none", f.requestCount)
			}
		})
	})
}
