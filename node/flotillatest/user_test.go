package flotillatest_test

import (
	"errors"
	"testing"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/node/flotillatest"
)

// TestAsAUser imports nothing internal, because it also runs in a module outside the checkout.
func TestAsAUser(t *testing.T) {
	cluster := flotillatest.Start(t)
	c := cluster.Client()
	cluster.LoseNextAnswer()
	if _, err := c.Put(t.Context(), "order:7", []byte("paid")); !errors.Is(err, client.ErrUnknownOutcome) {
		t.Fatalf("with a lost response: got %v, want ErrUnknownOutcome", err)
	}
	cluster.MoveShardOf("order:7")
	cluster.Restart(0)
	if item, err := c.Get(t.Context(), "order:7"); string(item.Value) != "paid" {
		t.Fatalf("after a move and a restart, got %q (%v), want paid", item.Value, err)
	}
}
