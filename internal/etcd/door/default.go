package door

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

// Many clients resolve a host name, and then send the address. Tenants must not meet in one etcd that way. So a call
// without a name is for the only etcd of its user, and otherwise for store.Default. That one comes into being by itself
// only while there is no other, and only for a client that writes or watches. To those that read it looks empty, so a
// probe leaves the cluster without keys, as a restore needs it.

// need is what a call needs of a default etcd that does not exist.
type need uint8

const (
	needsKeys   need = iota // it reads, and must not take an empty etcd for that of its tenant
	needsEtcd               // it writes or watches
	needsAnswer             // it is a health check
)

// chooseEtcd gives a caller that has named no virtual etcd one. The user's rules decide, and not which etcds exist, so
// that a client keeps its etcd when others come and go.
func (c *caller) chooseEtcd(t *access.Table) {
	if c.etcd != "" {
		return
	}
	c.etcd = store.Default
	if name, is := store.NameOf(t.UserOrNobody(c.user).OnlyKey(asEtcd, store.KeyPrefix)); is {
		c.etcd = name
	}
}

// describe returns what a virtual etcd is now. It makes the default one, or lets the call go to an empty one.
func (s *Server) describe(ctx context.Context, a *admitted) (*store.Info, error) {
	info, err := a.Describe(ctx)
	if !store.IsMissing(err) || a.Name != store.Default {
		return info, err
	}
	if a.need != needsAnswer {
		switch named, err := s.hasNamedEtcds(ctx, a.need == needsEtcd); {
		case err != nil:
			return nil, err
		case named:
			return nil, store.ErrUnnamed
		}
	}
	if a.need != needsEtcd {
		a.Cluster = virtual.Empty{}
		return a.Describe(ctx)
	}
	if s.permit(s.options.Users.Table(), &a.caller, useOf(false)) != nil { // it may only watch
		return nil, err
	}
	info, err = virtual.Call(ctx, a.Etcd, store.Create, new(store.Creation))
	if status.Code(err) == codes.AlreadyExists {
		return a.Describe(ctx)
	}
	return info, err
}

// census is what a node has last found out about the other etcds. That takes a request to each shard.
type census struct {
	turn  chan struct{} // has an element while a call uses what follows
	named bool
	taken time.Time
}

// censusLasts is how long a node goes by a census.
const censusLasts = time.Second

// hasNamedEtcds reports whether there is another virtual etcd than the default one. With sure, a no is up to date.
func (s *Server) hasNamedEtcds(ctx context.Context, sure bool) (bool, error) {
	c, asked := &s.census, time.Now()
	select {
	case c.turn <- struct{}{}:
		defer func() { <-c.turn }()
	case <-ctx.Done():
		return false, status.FromContextError(ctx.Err()).Err()
	}
	if c.taken.After(asked) || time.Since(c.taken) < censusLasts && (c.named || !sure) {
		return c.named, nil
	}
	ctx, cancel := context.WithTimeout(ctx, virtual.TimeoutMax)
	defer cancel()
	began, named := time.Now(), false
	for item, err := range s.options.Client.Scan(ctx, client.Prefix(store.KeyPrefix), client.KeysOnly()) {
		if err != nil {
			return false, virtual.StatusOf(err)
		}
		name, is := store.NameOf(item.Key)
		if !is || name == store.Default {
			continue
		}
		_, err := virtual.Etcd{Cluster: s.options.Client, Name: name}.Describe(ctx) // a scan tells no types
		if named = err == nil; named {
			break
		}
		if !store.IsMissing(err) && !store.IsOtherType(err) {
			return false, err
		}
	}
	c.named, c.taken = named, began
	return named, nil
}
