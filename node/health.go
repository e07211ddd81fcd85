package node

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// The health service polls the node's readiness for its watchers, once in each
// healthInterval. On a node with thousands of groups it polls less often, so that polling
// takes at most 1% of the time.
const (
	healthInterval = 200 * time.Millisecond
	// The pause is at least healthPauseFactor times as long as the last poll took.
	healthPauseFactor = 100
)

// healthService is the gRPC health service. It agrees with /readyz: both determine the
// node's readiness when they are asked.
type healthService struct {
	*health.Server
	serves func() bool

	// mu is held during update, so that an older result cannot replace a newer one.
	mu sync.Mutex
}

// newHealthService makes a service that reports NOT_SERVING until the first update.
func newHealthService(serves func() bool) *healthService {
	h := &healthService{Server: health.NewServer(), serves: serves}
	h.SetServingStatus("", healthv1.HealthCheckResponse_NOT_SERVING)
	return h
}

// Check reports whether the node serves.
func (h *healthService) Check(ctx context.Context, r *healthv1.HealthCheckRequest) (*healthv1.HealthCheckResponse, error) {
	h.update()
	return h.Server.Check(ctx, r)
}

// List reports the status of all services. There is only one, which has no name.
func (h *healthService) List(ctx context.Context, r *healthv1.HealthListRequest) (*healthv1.HealthListResponse, error) {
	h.update()
	return h.Server.List(ctx, r)
}

// follow updates the service until ctx ends, so that watches learn of changes.
func (h *healthService) follow(ctx context.Context) {
	for {
		began := time.Now()
		h.update()
		if tick.Sleep(ctx, max(tick.UntilNextTick(healthInterval), healthPauseFactor*time.Since(began))) != nil {
			return
		}
	}
}

// update sets the status to whether the node serves now.
func (h *healthService) update() {
	h.mu.Lock()
	defer h.mu.Unlock()
	status := healthv1.HealthCheckResponse_SERVING
	if !h.serves() {
		status = healthv1.HealthCheckResponse_NOT_SERVING
	}
	h.SetServingStatus("", status)
}

// serves reports whether the node is ready; see WaitingFor.
func (n *Node) serves() bool {
	for range n.waitReasons(0) {
		return false
	}
	return true
}

// beginStop makes the node permanently report that it is not ready.
func (n *Node) beginStop() {
	n.life.stopping.Store(true)
	n.servers.health.Shutdown()
}
