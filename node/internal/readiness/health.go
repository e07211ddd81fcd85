package readiness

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

// HealthService is the gRPC health service. It agrees with /readyz: both determine the
// node's readiness when they are asked.
type HealthService struct {
	*health.Server
	serves func() bool

	// mu is held during update, so that an older result cannot replace a newer one.
	mu sync.Mutex
}

// NewHealthService makes a service that reports NOT_SERVING until the first update.
func NewHealthService(serves func() bool) *HealthService {
	h := &HealthService{Server: health.NewServer(), serves: serves}
	h.SetServingStatus("", healthv1.HealthCheckResponse_NOT_SERVING)
	return h
}

// Check reports whether the node serves.
func (h *HealthService) Check(ctx context.Context, r *healthv1.HealthCheckRequest) (*healthv1.HealthCheckResponse, error) {
	h.update()
	return h.Server.Check(ctx, r)
}

// List reports the status of all services. There is only one, which has no name.
func (h *HealthService) List(ctx context.Context, r *healthv1.HealthListRequest) (*healthv1.HealthListResponse, error) {
	h.update()
	return h.Server.List(ctx, r)
}

// Follow updates the service until ctx ends, so that watches learn of changes.
func (h *HealthService) Follow(ctx context.Context) {
	for {
		began := time.Now()
		h.update()
		if tick.Sleep(ctx, max(tick.UntilNextTick(healthInterval), healthPauseFactor*time.Since(began))) != nil {
			return
		}
	}
}

// update sets the status to whether the node serves now.
func (h *HealthService) update() {
	h.mu.Lock()
	defer h.mu.Unlock()
	status := healthv1.HealthCheckResponse_SERVING
	if !h.serves() {
		status = healthv1.HealthCheckResponse_NOT_SERVING
	}
	h.SetServingStatus("", status)
}
