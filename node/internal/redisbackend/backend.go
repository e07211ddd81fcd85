package redisbackend

import (
	"context"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/follow"
	"github.com/flotilla-kv/flotilla/internal/redis/resp"
	"github.com/flotilla-kv/flotilla/internal/routing/nodeapi"
	"github.com/flotilla-kv/flotilla/node/internal/ownclient"
	"github.com/flotilla-kv/flotilla/node/internal/shortcut"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardctrler"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Options connects a Backend with the rest of the node.
type Options struct {
	// Name is the name of the node.
	Name     string
	Identity func() (shardctrler.Identity, bool)
	Map      func() *shardmap.Map
	// Host returns nil before the node has an identity.
	Host    func() *multiraft.Host
	Clients *ownclient.Pool
	// CountKeys asks the nodes for the number of keys, and of expiring keys, in each database.
	CountKeys func(context.Context) (keys, expiring []int64)
	Settings  flotillav1.SettingsServer
}

// Backend connects the RESP port with the node's own client.
type Backend struct {
	options  Options
	replicas *shortcut.Replicas
	keys     keyCount
}

// New returns the backend. The pool of clients must be open.
func New(o Options) *Backend { return &Backend{options: o, replicas: o.Clients.NewShortcut()} }

// NewLane returns the lane for a Redis connection: the handle through which the connection sends its requests. It
// implements resp.Backend.
func (b *Backend) NewLane() resp.Lane {
	return b.replicas.NewLane(nodeapi.NewLane(b.options.Clients.Next()))
}

// Map returns the shard map with which the node routes requests.
func (b *Backend) Map() *shardmap.Map { return b.options.Map() }

// Leader returns the node that leads a group, or 0 if this node has no replica that knows it.
func (b *Backend) Leader(group raft.GroupID) raft.NodeID {
	host := b.options.Host()
	if host == nil {
		return 0
	}
	leader, _, _ := host.Leader(group)
	return leader.Node
}

// Follow watches a key until ctx ends. It calls onChange once when the watch has begun, and then for each change. It
// implements resp.Changes.
func (b *Backend) Follow(ctx context.Context, key []byte, onChange func()) error {
	db, name := keyname.Split(key)
	w, err := b.options.Clients.First().Database(db).Watch(ctx, string(name))
	if err != nil {
		return err
	}
	onChange()
	return follow.Each(ctx, w, func(client.Event) { onChange() })
}

// changeKinds maps the client's kinds of events to those of the Redis port.
var changeKinds = map[client.EventKind]resp.ChangeKind{
	client.EventPut: resp.KeyWritten, client.EventDelete: resp.KeyDeleted, client.EventExpired: resp.KeyExpired,
	client.EventClear: resp.KeysCleared, client.EventReset: resp.NamesInterrupted, client.EventComplete: resp.NamesResumed,
}

// FollowNames calls notify with the name of each key that changes, until ctx ends. It implements resp.Names.
func (b *Backend) FollowNames(ctx context.Context, notify func(resp.Change)) error {
	w, err := b.options.Clients.First().WatchNames(ctx)
	if err != nil {
		return err
	}
	return follow.Each(ctx, w, func(e client.Event) {
		notify(resp.Change{Kind: changeKinds[e.Kind], Shard: e.Shard, Database: e.Database, Key: e.Key,
			Type: e.Type.String(), Expires: !e.Expires.IsZero()})
	})
}

// StoreSetting changes a setting of the cluster. It implements resp.Names.
func (b *Backend) StoreSetting(ctx context.Context, name, value string) error {
	_, err := b.options.Settings.SetSetting(ctx, &flotillav1.SetSettingRequest{Name: name, Value: value})
	return err
}

// Info returns the data for the command INFO.
func (b *Backend) Info() resp.Info {
	info := b.Identity()
	info.Keys, info.Others, info.Expiring = b.keys.estimate(b.options.CountKeys)
	return info
}

// Identity is Info without the numbers of keys.
func (b *Backend) Identity() resp.Info {
	id, _ := b.options.Identity()
	return resp.Info{ClusterID: id.ClusterID, NodeID: uint64(id.Node), NodeName: b.options.Name, Keys: -1}
}
