package partition

import (
	"context"
	"errors"
	"testing"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// TestAClaimNeedsItsLease claims a partition like a worker that has not noticed yet that its lease has ended.
func TestAClaimNeedsItsLease(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: 2, Groups: 1})
		p := &Partition{client: c.Client(), set: "s", ctx: context.Background()}
		var err error
		if p.lease, err = p.client.Lock(t.Context(), "lease"); err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(p.claim("a"), p.lease.Unlock(t.Context())); err != nil {
			t.Fatal(err)
		}
		if err := p.claim("a"); !errors.Is(err, client.ErrConditionFailed) {
			t.Errorf("a claim without a lease has returned %v, want a failed condition", err)
		}
	})
}
