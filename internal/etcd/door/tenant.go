package door

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/time/rate"

	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/base/admit/admitrpc"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/raft"
)

// tenant holds this node's rate limiter for a virtual etcd.
type tenant struct {
	limiter *rate.Limiter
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

func (ts *tenants) forgetIdle(ctx context.Context) {
	for tick.Sleep(ctx, settingsTTL) == nil {
		for name, t := range ts.byName.Range {
			if time.Now().UnixMilli()-t.(*tenant).readAt.Load() > 2*settingsTTL.Milliseconds() {
				ts.byName.Delete(name)
			}
		}
	}
}

// record creates or updates a tenant from settings that were just read.
func (ts *tenants) record(name string, info *store.Info) *tenant {
	burst := int(min(info.MaxRate, 1<<30))
	stored, _ := ts.byName.LoadOrStore(name, &tenant{limiter: rate.NewLimiter(rate.Limit(info.MaxRate), burst)})
	t := stored.(*tenant)
	t.limiter.SetLimit(rate.Limit(info.MaxRate))
	t.limiter.SetBurst(burst)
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
	// isExempt is true if the call does not count against the rate of its user.
	isExempt bool
}

// admitted is a call that has passed the checks of Server.admit.
type admitted struct {
	caller
	virtual.Etcd
	need etcdNeed
}

// admit finds the virtual etcd of a call, and checks the caller's rights and the rate limit.
func (s *Server) admit(ctx context.Context, use catalog.Use) (*admitted, error) {
	p := purpose{scheduler: s.scheduler, use: use}
	if use&catalog.Write != 0 {
		p.need = needsEtcd
	}
	return s.admitAs(ctx, p)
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
	if err := s.applyUserLimits(ctx, admittedCall.user, p.isExempt); err != nil {
		return nil, err
	}
	if !p.isLaterRequest {
		if err := s.checkLeader(ctx, admittedCall.Name); err != nil {
			return nil, err
		}
	}
	return admittedCall, s.chargeRateLimit(ctx, admittedCall)
}

// applyUserLimits counts the connection of a call for its user, and charges the call to the user's rate. A call that
// takes several steps, such as Lock, is charged once.
func (s *Server) applyUserLimits(ctx context.Context, user string, isExempt bool) error {
	if err := admitrpc.LogIn(ctx, access.LimiterOf(s.options.Users), user).Claim(); err != nil || isExempt {
		return admitrpc.Refusal(err)
	}
	err := admitrpc.TakeTurn(ctx)
	if err != nil && !errors.Is(err, admit.ErrBusy) {
		// Clients recognize this error by its exact text.
		return rpctypes.ErrGRPCRequestTooManyRequests
	}
	return err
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

// chargeRateLimit charges a call to the rate limit of its virtual etcd.
func (s *Server) chargeRateLimit(ctx context.Context, admittedCall *admitted) error {
	stored, _ := s.tenants.byName.Load(admittedCall.Name)
	t, _ := stored.(*tenant)
	now := time.Now()
	if t == nil || t.claimRefresh(now) {
		switch info, err := s.describe(ctx, admittedCall); {
		case err == nil && admittedCall.Cluster == virtual.EmptyCluster{}:
			s.tenants.byName.Delete(admittedCall.Name)
			return nil
		case err == nil:
			t = s.tenants.record(admittedCall.Name, info)
		case t == nil || store.IsMissing(err) || ctx.Err() != nil:
			// Only these cases fail the call. After any other error, it continues with the cached settings.
			return err
		}
	}
	if !t.limiter.Allow() {
		return rpctypes.ErrGRPCRequestTooManyRequests
	}
	return nil
}

// claimRefresh reports whether the settings should be read again. It returns true to only one of several concurrent
// callers.
func (t *tenant) claimRefresh(now time.Time) bool {
	readAt := t.readAt.Load()
	return now.UnixMilli()-readAt > settingsTTL.Milliseconds() && t.readAt.CompareAndSwap(readAt, now.UnixMilli())
}

// call admits and runs an operation. The call keeps the reservation for the response until the reply is encoded.
func call[Q, A any](ctx context.Context, s *Server, op store.Op[Q, A], q *Q) (*A, error) {
	admittedCall, err := s.admit(ctx, rightsFor(op.IsRead()))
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
		s.tenants.byName.Delete(admittedCall.Name)
	}
	return err
}
