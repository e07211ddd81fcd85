package client

import (
	"errors"
	"slices"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
)

func TestAfter(t *testing.T) {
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
