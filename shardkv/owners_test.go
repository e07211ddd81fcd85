package shardkv

import (
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/ownership"
)

// The client has no user, as with a certificate that belongs to none.
func TestOnlyNodesChangeALease(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryTestServer) {
		lease := ownership.NewID([ownership.RandomBytes]byte{1}).Lease()
		persist := newRequest(&flotillav1.Op{Op: &flotillav1.Op_Expire{Expire: &flotillav1.Expire{Key: lease}}})
		persist.Shard = uint64(b.server.shardOf(lease))
		if r := b.wantCode(<-b.submit(b.connect(), persist), flotillav1.Code_INVALID); !strings.Contains(r.Message, "only for nodes") {
			t.Errorf("the refusal is %q, want it to say who may do that", r.Message)
		}
		b.wantCode(<-b.submit(nil /* owner */, persist), flotillav1.Code_OK)
	})
}

// The client's certificate has the name "app", and no such user exists any more.
func TestAnOwnerOutlastsTheDeletionOfItsUser(t *testing.T) {
	serveWithMemoryLimit(t, func(t *testing.T, b *memoryTestServer) {
		const ttlMs = 1000
		ctx := access.WithCaller(admit.WithOwner(t.Context(), b.connect()), access.OnBehalfOf("app"))
		for user, want := range map[string]flotillav1.Code{"app": flotillav1.Code_OK, "other": flotillav1.Code_INVALID} {
			lease := ownership.NewID([ownership.RandomBytes]byte{1}).Complete(ttlMs, user).Lease()
			renewal := newRequest(&flotillav1.Op{Op: &flotillav1.Op_Expire{Expire: &flotillav1.Expire{Key: lease, TtlMs: ttlMs}}})
			renewal.Shard = uint64(b.server.shardOf(lease))
			r, err := b.server.Do(ctx, renewal)
			b.must(err)
			b.wantCode(r, want)
		}
	})
}
