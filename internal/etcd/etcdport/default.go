package etcdport

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
)

// Many clients resolve the host name and send only an IP address, which names no etcd. Different tenants must not end
// up in the same etcd because of that. So if the user has access to exactly one etcd, such a call goes to that etcd.
// Otherwise it goes to store.Default.
//
// The default etcd is created on demand, but only if no other etcd exists, and only for a write or a watch. Until then,
// readers see an empty etcd. So a health probe creates no key. That matters because a backup can be restored only into
// a cluster without keys.

// etcdNeed says how a call is handled if the default etcd does not exist.
//
// The zero value is for reads. They see an empty etcd, but fail if other etcds exist, because the caller may mean one of
// those.
type etcdNeed uint8

const (
	// needsEtcd is for writes and watches. They create the default etcd, unless other etcds exist.
	needsEtcd etcdNeed = iota + 1
	// needsResponse is for health checks. They see an empty etcd, even if other etcds exist.
	needsResponse
)

// chooseEtcd selects the virtual etcd for a caller that has named none. The choice depends only on the user's rules, so
// it does not change when etcds are created or deleted.
func (c *caller) chooseEtcd(t *access.Table) {
	if c.etcd != "" {
		return
	}
	c.etcd = store.Default
	if name, ok := store.NameOf(t.UserOrNobody(c.user).OnlyKey(etcdCommand, store.KeyPrefix)); ok {
		c.etcd = name
	}
}

// describe returns the state of the call's virtual etcd. If the default etcd is missing, describe creates it or
// substitutes an empty one, depending on the call's etcdNeed.
func (s *Server) describe(ctx context.Context, admittedCall *admitted) (*store.Info, error) {
	info, err := admittedCall.Describe(ctx)
	if !store.IsMissing(err) || admittedCall.Name != store.Default {
		return info, err
	}
	if admittedCall.need != needsResponse {
		switch hasNamed, err := s.hasNamedEtcds(ctx, admittedCall.need == needsEtcd); {
		case err != nil:
			return nil, err
		case hasNamed:
			return nil, store.ErrUnnamed
		}
	}
	if admittedCall.need != needsEtcd {
		admittedCall.Cluster = virtual.EmptyCluster{}
		return admittedCall.Describe(ctx)
	}
	if s.checkPermission(s.options.Users.Table(), &admittedCall.caller, writeRights) != nil {
		// A read-only user may watch, but not create the etcd.
		return nil, err
	}
	info, err = virtual.Call(ctx, admittedCall.Etcd, store.Create, new(store.Creation))
	if status.Code(err) == codes.AlreadyExists {
		return admittedCall.Describe(ctx)
	}
	return info, err
}

// namedEtcdCache caches whether any etcd other than the default exists. Finding out takes a request to each shard.
type namedEtcdCache struct {
	// lock guards the fields below. It is a channel, so that waiting for it can be canceled.
	lock      chan struct{}
	hasNamed  bool
	checkedAt time.Time
}

// namedEtcdCacheTTL is how long the cached result is used.
const namedEtcdCacheTTL = time.Second

// hasNamedEtcds reports whether any virtual etcd other than the default exists. If mustBeFresh is true, a negative
// result comes from a scan that started after this call.
func (s *Server) hasNamedEtcds(ctx context.Context, mustBeFresh bool) (bool, error) {
	c := &s.namedEtcds
	calledAt := time.Now()
	select {
	case c.lock <- struct{}{}:
		defer func() { <-c.lock }()
	case <-ctx.Done():
		return false, status.FromContextError(ctx.Err()).Err()
	}
	if c.checkedAt.After(calledAt) {
		return c.hasNamed, nil
	}
	if time.Since(c.checkedAt) < namedEtcdCacheTTL && (c.hasNamed || !mustBeFresh) {
		return c.hasNamed, nil
	}
	ctx, cancel := context.WithTimeout(ctx, virtual.TimeoutMax)
	defer cancel()
	scanStart := time.Now()
	hasNamed := false
	for item, err := range s.options.Client.Scan(ctx, client.Prefix(store.KeyPrefix), client.KeysOnly()) {
		if err != nil {
			return false, virtual.StatusOf(err)
		}
		name, ok := store.NameOf(item.Key)
		if !ok || name == store.Default {
			continue
		}
		// Check that the key really holds an etcd, because a scan does not return types.
		_, err := virtual.Etcd{Cluster: s.options.Client, Name: name}.Describe(ctx)
		hasNamed = err == nil
		if hasNamed {
			break
		}
		if !store.IsMissing(err) && !store.IsOtherType(err) {
			return false, err
		}
	}
	c.hasNamed = hasNamed
	c.checkedAt = scanStart
	return hasNamed, nil
}
