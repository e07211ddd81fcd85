package client

import (
	"errors"
	"slices"
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
)

// A node of an earlier release would ignore the direction, so it must never get the request.
func TestAScanBackwardsIsNotSentBelowLevel6(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.withLock(func() { f.level = protocol.Level5 })
		c := f.client(Options{})
		errs := make(chan error, 2)
		for _, err := range c.Scan(t.Context(), Reverse()) {
			errs <- err
		}
		c.Submit(readRequest(nil, &flotillav1.Op{Op: &flotillav1.Op_Scan{Scan: &flotillav1.Scan{Reverse: true}}}),
			func(_ *flotillav1.Response, err error) { errs <- err })
		for range 2 {
			if err := <-errs; !errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(), "upgrade finish") {
				t.Errorf("got %v, want ErrInvalid with the remedy", err)
			}
		}
		f.withLock(func() {
			if f.requestCount != 0 {
				t.Errorf("the node got %d requests, want none", f.requestCount)
			}
		})
	})
}

func TestAfterNeedsNoLevel(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		_, c, keys := newFilledCluster(t, 30)
		if got := scanKeys(t, c, After(keys[9]), Range(keys[3], keys[20])); !slices.Equal(got, keys[10:20]) {
			t.Errorf("got %v, want %v", got, keys[10:20])
		}
		if n, err := c.Count(t.Context(), After(keys[9]), Reverse()); n != 9 || err != nil {
			t.Errorf("counted %d keys below the tenth (%v), want 9", n, err)
		}
	})
}

// A scan fails, rather than looping forever, if the server's next key does not descend.
func TestAScanThatDoesNotDescendEnds(t *testing.T) {
	for next, wantError := range map[string]bool{"j": false, "k": true, "l": true} {
		p := pageOf(&flotillav1.Result{Next: []byte(next)}, &flotillav1.Scan{End: []byte("k\x00"), Reverse: true})
		if errors.Is(p.err, ErrInternal) != wantError {
			t.Errorf("a page from k that continues at %s: got %v; want an error: %v", next, p.err, wantError)
		}
	}
}
