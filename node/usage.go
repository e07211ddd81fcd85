package node

import (
	"context"
	"net/http"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/usage"
	"github.com/flotilla-kv/flotilla/node/internal/httpport"
	"github.com/flotilla-kv/flotilla/shardkv"
)

// newUsage returns the service behind flotilla usage.
func (n *Node) newUsage() *usage.Server {
	return usage.NewServer(usage.Options{
		Cluster: n.ctrl,
		Map:     n.ctrl.Maps().Current,
		Self:    n.view.Self,
		Sample: func(ctx context.Context, r *flotillav1.SampleUsageRequest) *flotillav1.UsageSample {
			return shardkv.SampleUsage(ctx, n.kv, r)
		},
	})
}

// usageForPage samples the keys that a visitor of the web page may read.
func (n *Node) usageForPage(r *http.Request, q *flotillav1.GetUsageRequest) (report *flotillav1.UsageReport, hasNames bool, err error) {
	user := n.servers.guard.UserOfVisitor(r)
	report, err = n.servers.usage.Measure(r.Context(), user, q)
	return report, user != nil || n.mayShowKeyNames(r), err
}

func (n *Node) mayShowKeyNames(r *http.Request) bool {
	return httpport.MayShowKeyNames(r, n.options.Development)
}
