package etcdport

import (
	"context"
	"errors"
	"net/http"

	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
)

// health serves /health. As in etcd, it needs no login.
func (g *gateway) health(w http.ResponseWriter, r *http.Request) {
	if err := g.s.checkHealth(contextOf(r)); err != nil {
		writeJSON(w, http.StatusServiceUnavailable,
			map[string]string{"health": "false", "reason": status.Convert(err).Message()})
		return
	}
	writeJSON(w, http.StatusOK, map[string]string{"health": "true", "reason": ""})
}

var errUnhealthy = errors.New("the cluster does not answer reads")

// checkHealth reads the caller's virtual etcd. A caller without rights only learns whether the read was answered. It
// cannot tell which etcds exist, and does not use up their limits.
func (s *Server) checkHealth(ctx context.Context) error {
	if s.options.Users.Table().Provisional {
		return errStarting
	}
	c, isAllowed := s.identify(ctx, catalog.Read)
	if isAllowed {
		_, err := s.admitAndDescribeAs(ctx, purpose{scheduler: s.scheduler, use: catalog.Read, need: needsResponse, isExempt: true})
		return err
	}
	_, err := virtual.Etcd{Cluster: s.options.Client, Name: c.etcd, Scheduler: s.healthScheduler}.Describe(ctx)
	if err != nil && !store.IsMissing(err) && !store.IsOtherType(err) {
		return errUnhealthy
	}
	return nil
}
