package etcdport

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/admitrpc"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/userlimit"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/raft"
)

// tenant holds this node's rate limiter for a virtual etcd, one of the independent etcds that a cluster serves. A call is
// admitted once it has passed the checks of its user's rights and of the rate limits; see admitAs.
type tenant struct {
	rate *userlimit.Rate
	// readAt is when the etcd's settings were last read, in Unix milliseconds.
	readAt atomic.Int64
}

// settingsTTL is how long a node caches the settings of an etcd.
const settingsTTL = 30 * time.Second

// tenants are the virtual etcds that exist and were used lately.
type tenants struct{ byName sync.Map }

func (ts *tenants) count() (n int) {
	for range ts.byName.Range {
		n++
	}
	return n
}

// forgetMissing removes the tenant of an etcd that does not exist. Its waiting calls go on, and fail.
func (ts *tenants) forgetMissing(name string) {
	if stored, exists := ts.byName.LoadAndDelete(name); exists {
		stored.(*tenant).rate.Set(0)
	}
}

// maintainTenants forgets idle tenants. It also reads the settings of those with waiting calls, because there may be no
// new call that does.
func (s *Server) maintainTenants(ctx context.Context) {
	for tick.Sleep(ctx, settingsTTL) == nil {
		for name, stored := range s.tenants.byName.Range {
			switch t := stored.(*tenant); {
			case t.rate.HasWaiters():
				s.running.Go(func() { s.refreshTenant(ctx, name.(string)) })
			case time.Now().UnixMilli()-t.readAt.Load() > 2*settingsTTL.Milliseconds():
				s.tenants.byName.Delete(name)
			}
		}
	}
}

// refreshTenant reads the settings of an etcd. If that fails, the cached ones stay.
func (s *Server) refreshTenant(ctx context.Context, name string) {
	ctx, cancel := context.WithTimeout(ctx, settingsTTL)
	defer cancel()
	switch info, err := (virtual.Etcd{Cluster: s.options.Client, Name: name, Scheduler: s.scheduler}).Describe(ctx); {
	case err == nil:
		s.tenants.record(name, info)
	case store.IsMissing(err):
		s.tenants.forgetMissing(name)
	}
}

// record creates or updates a tenant from settings that were just read.
func (ts *tenants) record(name string, info *store.Info) *tenant {
	stored, exists := ts.byName.Load(name)
	if !exists {
		stored, _ = ts.byName.LoadOrStore(name, &tenant{rate: userlimit.NewRate()})
	}
	t := stored.(*tenant)
	t.rate.Set(int(min(info.MaxRate, 1<<30)))
	t.readAt.Store(time.Now().UnixMilli())
	return t
}

// purpose is what a call is about to do.
type purpose struct {
	scheduler *virtual.Scheduler
	use       catalog.Use
	need      etcdNeed
	// isLaterRequest is true for the requests of a stream after its first. They wait for a leader, even if the client
	// has asked that the stream fail at once without one.
	isLaterRequest bool
	// isExempt is true if the call counts against no rate.
	isExempt bool
	// isCleanUp is true if the call only deletes.
	isCleanUp bool
}

// admitted is a call that has passed the checks of Server.admit.
type admitted struct {
	caller
	virtual.Etcd
	need etcdNeed
}

// admit finds the virtual etcd of a call, and checks the caller's rights and the rate limit.
func (s *Server) admit(ctx context.Context, use catalog.Use) (*admitted, error) {
	return s.admitAs(ctx, s.purposeOf(use))
}

func (s *Server) purposeOf(use catalog.Use) purpose {
	p := purpose{scheduler: s.scheduler, use: use}
	if use&catalog.Write != 0 {
		p.need = needsEtcd
	}
	return p
}

func (s *Server) admitAs(ctx context.Context, p purpose) (*admitted, error) {
	c, err := callerOf(ctx)
	if err != nil {
		return nil, err
	}
	users := s.options.Users.Table()
	c.chooseEtcd(users)
	admittedCall := &admitted{caller: c, Etcd: virtual.Etcd{Cluster: s.options.Client, Name: c.etcd, Scheduler: p.scheduler}, need: p.need}
	if err := s.checkPermission(users, &admittedCall.caller, p.use); err != nil {
		return nil, err
	}
	admit.OwnerOf(ctx).SetUser(admittedCall.Name)
	admit.SetLogin(admit.OwnerOf(ctx), admittedCall.user)
	isCharged, err := s.applyUserLimits(ctx, admittedCall.user, p)
	if err != nil {
		return nil, err
	}
	if !p.isLaterRequest {
		if err := s.checkLeader(ctx, admittedCall.Name); err != nil {
			return nil, err
		}
	}
	t, err := s.tenantOf(ctx, admittedCall)
	if err == nil && t != nil && isCharged {
		err = s.applyEtcdRate(ctx, t, p)
	}
	if err == nil && s.options.Users.Table() != users {
		// The rights may have changed during a long wait.
		err = s.checkPermission(s.options.Users.Table(), &admittedCall.caller, p.use)
	}
	return admittedCall, err
}

// mayRead checks the rights of a long call again.
func (s *Server) mayRead(admittedCall *admitted) error {
	return s.checkPermission(s.options.Users.Table(), &admittedCall.caller, catalog.Read)
}

// groupOf returns the group of a virtual etcd, 0 if that is not known yet.
func (s *Server) groupOf(etcd string) raft.GroupID {
	m := s.options.Client.Map()
	if m == nil {
		return 0
	}
	_, owner := m.Owner([]byte(store.Key(etcd)))
	return owner.Group
}

// tenantOf returns the tenant of a call, or nil if the call reads an etcd that is still empty.
func (s *Server) tenantOf(ctx context.Context, admittedCall *admitted) (*tenant, error) {
	stored, _ := s.tenants.byName.Load(admittedCall.Name)
	t, _ := stored.(*tenant)
	now := time.Now()
	if t == nil || t.claimRefresh(now) {
		switch info, err := s.describe(ctx, admittedCall); {
		case err == nil && admittedCall.Cluster == virtual.EmptyCluster{}:
			s.tenants.forgetMissing(admittedCall.Name)
			return nil, nil
		case err == nil:
			t = s.tenants.record(admittedCall.Name, info)
		case t == nil || store.IsMissing(err) || ctx.Err() != nil:
			// Only these cases fail the call. After any other error, it continues with the cached settings.
			return nil, err
		}
	}
	return t, nil
}

// claimRefresh reports whether the settings should be read again. It returns true to only one of several concurrent
// callers.
func (t *tenant) claimRefresh(now time.Time) bool {
	readAt := t.readAt.Load()
	return now.UnixMilli()-readAt > settingsTTL.Milliseconds() && t.readAt.CompareAndSwap(readAt, now.UnixMilli())
}

// call admits and runs an operation. The call keeps the reservation for the response until the reply is encoded.
func call[Q, A any](ctx context.Context, s *Server, op store.Op[Q, A], q *Q) (*A, error) {
	p := s.purposeOf(rightsFor(op.IsRead()))
	p.isCleanUp = isCleanUp(q)
	admittedCall, err := s.admitAs(ctx, p)
	if err != nil {
		return nil, err
	}
	memory := s.newReplyMemory(ctx)
	defer memory.handOver()
	deletions := s.beginRangeDeletions(q)
	response, err := virtual.Call(ctx, admittedCall.WithMemory(memory), op, q)
	deletions.record(admittedCall, q, response, err)
	return response, s.forgetIfMissing(admittedCall, err)
}

// callAsStep is like call, but releases the memory at once. It is for callers that may block afterwards.
func callAsStep[Q, A any](ctx context.Context, s *Server, op store.Op[Q, A], q *Q) (*A, error) {
	defer admitrpc.HoldForReply(ctx, nil)
	return call(ctx, s, op, q)
}

// forgetIfMissing removes the tenant if err says that its etcd does not exist. It returns err.
func (s *Server) forgetIfMissing(admittedCall *admitted, err error) error {
	if err != nil && store.IsMissing(err) {
		s.tenants.forgetMissing(admittedCall.Name)
	}
	return err
}
