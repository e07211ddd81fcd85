package partition

import (
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/balancer/pickfirst"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/resolver"
)

const (
	// unreachableWarnAfter is longer than a dead worker usually stays in the table, and than gRPC waits for a connection.
	unreachableWarnAfter = 30 * time.Second
	// unreachableWarnEvery is the time between further warnings about the same address.
	unreachableWarnEvery = 5 * time.Minute
)

// These types are keys of attributes: of a *linkTarget in an endpoint, and of a lease's token in an address.
type (
	linkTargetKey struct{}
	leaseKey      struct{}
)

// linkTarget says where a link leads. It is immutable.
type linkTarget struct {
	lease *workerLease
	// addresses has the worker's own address, or those of the proxy in front of it.
	addresses []resolver.Address
}

func linkTargetOf(e resolver.Endpoint) *linkTarget {
	return e.Attributes.Value(linkTargetKey{}).(*linkTarget)
}

// link is the child balancer that a Directory.Dial connection has for each worker's address. It wraps gRPC's pick_first,
// and warns while the worker is unreachable.
type link struct {
	balancer.Balancer
	alarm *reachAlarm
}

func newLink(cc balancer.ClientConn, options balancer.BuildOptions) balancer.Balancer {
	alarm := &reachAlarm{ClientConn: cc}
	return link{balancer.Get(pickfirst.Name).Build(alarm, options), alarm}
}

// UpdateClientConnState implements balancer.Balancer.
func (l link) UpdateClientConnState(state balancer.ClientConnState) error {
	target := linkTargetOf(state.ResolverState.Endpoints[0])
	l.alarm.setLease(target.lease)
	if len(target.addresses) == 0 {
		// The wrapped balancer would ignore an endpoint without addresses, and its own error names no cause.
		err := l.Balancer.UpdateClientConnState(balancer.ClientConnState{})
		l.ResolverError(errors.New("the host name in HTTPS_PROXY has no address"))
		return err
	}
	addresses := slices.Clone(target.addresses)
	for i := range addresses {
		addresses[i].ServerName = target.lease.worker.Address
		// With this attribute, gRPC connects to a restarted worker at once, without the backoff from when it was down.
		addresses[i].Attributes = addresses[i].Attributes.WithValue(leaseKey{}, target.lease.token)
	}
	state.ResolverState = resolver.State{Endpoints: []resolver.Endpoint{{Addresses: addresses}}}
	return l.Balancer.UpdateClientConnState(state)
}

// Close implements balancer.Balancer.
func (l link) Close() {
	l.Balancer.Close()
	l.alarm.note(false, nil)
}

// reachAlarm sees the states of a link, and logs if it is down for long.
type reachAlarm struct {
	balancer.ClientConn

	// mu guards the fields below.
	mu    sync.Mutex
	lease *workerLease
	// timer runs while the link is down, and is otherwise nil. since is when it went down, and err the latest reason.
	timer *time.Timer
	since time.Time
	err   error
}

func (a *reachAlarm) setLease(lease *workerLease) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.lease = lease
}

// UpdateState implements balancer.ClientConn.
func (a *reachAlarm) UpdateState(state balancer.State) {
	var err error
	if state.ConnectivityState == connectivity.TransientFailure {
		// Only the picker knows the reason.
		_, err = state.Picker.Pick(balancer.PickInfo{})
	}
	a.note(state.ConnectivityState != connectivity.Ready, err)
	a.ClientConn.UpdateState(state)
}

func (a *reachAlarm) note(isDown bool, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case isDown && a.timer == nil:
		a.timer, a.since, a.err = time.AfterFunc(unreachableWarnAfter, a.warn), time.Now(), errors.New("no answer")
	case !isDown && a.timer != nil:
		a.timer.Stop()
		a.timer = nil
	}
	if err != nil {
		a.err = err
	}
}

func (a *reachAlarm) warn() {
	a.mu.Lock()
	lease, downFor, err := a.lease, time.Since(a.since), a.err
	// The link may have come up, and even gone down again, since the timer has fired.
	isDue := a.timer != nil && downFor >= unreachableWarnAfter
	if isDue {
		a.timer.Reset(unreachableWarnEvery)
	}
	a.mu.Unlock()
	if isDue {
		slog.Warn("cannot reach a worker, so calls to its partitions wait or fail; mend its address or drain it",
			"set", lease.set, "worker", lease.worker.Name, "address", lease.worker.Address, "for", downFor.Round(time.Second), "error", err)
	}
}
