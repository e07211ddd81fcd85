package shardctrler

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/clustername"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/mapcodec"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// initWarning is part of the response to Init.
const initWarning = "until three nodes have joined, only this node stores the cluster's configuration: do not lose its data"

// Init creates a cluster with this node as the first. It is refused if the node belongs to a cluster or finds one.
// If several nodes call it at the same time, one succeeds; see founding.go. If an Init was interrupted, it can be
// repeated on the same node.
func (c *Controller) Init(ctx context.Context, r *flotillav1.InitRequest) (*flotillav1.InitResponse, error) {
	response, err := c.createCluster(ctx, r)
	if err != nil {
		return nil, withDetail(toStatus(err), &flotillav1.InitRefusal{Protocol: c.options.Levels.Highest()})
	}
	return response, nil
}

func (c *Controller) createCluster(ctx context.Context, r *flotillav1.InitRequest) (*flotillav1.InitResponse, error) {
	command := topology.Init{ClusterID: NewClusterID(), Shards: uint64(r.Shards), Replicas: uint64(r.Replicas), Groups: uint64(r.Groups), ReplaceAfter: r.ReplaceAfterMs, First: c.options.Registration,
		AutoGroups: r.AutoGroups}
	if r.SlotShards != 0 {
		if r.Shards != 0 {
			return nil, topology.Invalidf("both shards and slot_shards are set: want one of them")
		}
		command.Shards, command.Hash = uint64(r.SlotShards), shardmap.Slots
	}
	if err := command.Check(); err != nil {
		return nil, err
	}
	name, err := c.newClusterName(r.ClusterName)
	if err != nil {
		return nil, err
	}
	protection, rightsWarning, err := firstProtection(&c.options, access.CertificateOf(access.CallerOf(ctx)))
	if err != nil {
		return nil, err
	}
	command.Protection = protection
	_, ignored := c.options.Joining()
	select {
	case c.identitySem <- struct{}{}:
		defer func() { <-c.identitySem }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	id, silentAddrs, err := c.foundCluster(ctx, command.ClusterID)
	if err != nil {
		return nil, err
	}
	command.ClusterID, command.ClusterName, command.Level = id.ClusterID, name, c.options.Levels.Prepared()
	// Other nodes may already know the cluster, so Init must complete even if the call is cancelled.
	ctx = context.WithoutCancel(ctx)
	_, err = forwardTo(ctx, c, func(ctx context.Context) (any, error) { return c.propose(ctx, command) },
		func(context.Context, grpc.ClientConnInterface) (any, error) { return nil, errNoLeader })
	if err != nil {
		return nil, err
	}
	c.logger.Info("cluster created", "cluster", id.ClusterID, "shards", command.Shards, "hash", command.Hash, "replicas", r.Replicas, "groups", r.Groups,
		"feature_level", command.Level)
	var lasting []string
	if len(silentAddrs) > 0 {
		lasting = append(lasting, "no node answered at the addresses to join ("+strings.Join(silentAddrs, ", ")+"): if they belong to a cluster, this is a second one")
	}
	if rightsWarning != "" && command.Level >= protocol.Level9 {
		lasting = append(lasting, rightsWarning)
	}
	if ignored != "" {
		lasting = append(lasting, ignored+": this is a separate cluster")
	}
	return &flotillav1.InitResponse{ClusterId: id.ClusterID, ClusterName: command.ClusterName,
		Warning: strings.Join(append([]string{initWarning}, lasting...), "; "), LastingWarnings: lasting}, nil
}

// newClusterName returns the name for a cluster that this node creates: the requested one, or else that of its options.
func (c *Controller) newClusterName(requested string) (string, error) {
	if err := clustername.Check(requested); err != nil {
		return "", topology.Invalidf("%v", err)
	}
	if own := c.options.ClusterName; clustername.Differ(requested, own) {
		return "", topology.Invalidf("node %s was started with --cluster-name %q, so it creates no cluster %q: correct one of the names, or --server",
			c.options.Registration.Name, own, requested)
	}
	return cmp.Or(requested, c.options.ClusterName), nil
}

// foundCluster makes this node the first of a new cluster if all other nodes agree. If an interrupted Init has already
// done so, it returns that identity. If no node responded at any join address, silentAddrs lists those addresses.
// It fails if a node that responds does not support protocol.Serving.
func (c *Controller) foundCluster(ctx context.Context, clusterID string) (id Identity, silentAddrs []string, err error) {
	id, _, machine := c.parts()
	if id.Node != 0 {
		if id.Node == 1 && machine != nil && !machine.State().Initialised() && c.maps.Current() == nil {
			return id, nil, nil
		}
		return Identity{}, nil, fmt.Errorf("%w: this is node %d of cluster %s", topology.ErrInitialised, id.Node, id.ClusterID)
	}
	if c.registration.isNameTaken() {
		// The cluster may be out of reach now, but it exists.
		return Identity{}, nil, fmt.Errorf("%w: this node waits for its name in that cluster. If that is gone for good, restart the node", errHeardOfCluster)
	}
	defer c.candidacy.update((*candidacy).withdraw)
	level := uint32(0)
	level, silentAddrs, err = c.awaitAgreement(ctx)
	if err != nil {
		return Identity{}, nil, err
	}
	if level < protocol.Serving {
		return Identity{}, nil, topology.Stalef("a node runs a release before %s: upgrade or stop it, then try again", protocol.Release(protocol.Serving))
	}
	id = Identity{ClusterID: clusterID, Node: 1}
	host, err := c.options.Home.Found(context.WithoutCancel(ctx), id)
	if err != nil {
		return Identity{}, nil, fmt.Errorf("creating the cluster on this node: %w", err)
	}
	c.Attach(id, host)
	// Prepare marks the node's files with the feature level. The identity must be stored first. Otherwise a node with
	// marked files but no cluster could join a cluster with a lower level. If Prepare fails, the next Init creates the
	// cluster with the node's current level.
	if err := c.options.Levels.Prepare(level); err != nil {
		return Identity{}, nil, err
	}
	return id, silentAddrs, nil
}

// NewClusterID returns a random UUID (version 4).
func NewClusterID() string {
	var b [16]byte
	rand.Read(b[:]) // Read never fails.
	b[6] = b[6]&0x0f | 0x40
	b[8] = b[8]&0x3f | 0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])
}

// Register adds a node to the cluster or updates its addresses. Each node on the way to the leader refuses a node
// whose release is incompatible with its own.
func (c *Controller) Register(ctx context.Context, r *flotillav1.RegisterRequest) (*flotillav1.RegisterResponse, error) {
	if err := c.checkProtocol(r); err != nil {
		return nil, toStatus(err)
	}
	command := registrationFromWire(r)
	if err := command.Check(); err != nil {
		return nil, toStatus(err)
	}
	local := func(ctx context.Context) (*flotillav1.RegisterResponse, error) {
		return c.registerHere(ctx, command, r)
	}
	// The response has the map.
	return forwardOrderWithoutWait(ctx, c, flotillav1.ClusterClient.Register, r, local)
}

// checkProtocol refuses a node with an incompatible release. It does not log a repeated refusal of the same node again.
func (c *Controller) checkProtocol(r *flotillav1.RegisterRequest) error {
	name := fmt.Sprintf("node %.64s", r.Name)
	err := protocol.Check(protocol.Node{Name: "the cluster", Range: c.options.Levels.Range()},
		protocol.Node{Name: name, Range: protocol.ReportedRange(r.Protocol, r.OldestProtocol)})
	if err == nil {
		c.loggedRefusals.Forget(name)
	} else if c.loggedRefusals.Record(name, err.Error()) {
		c.logger.Warn("node refused", "reason", err)
	}
	return err
}

// registerHere registers a node at the leader. A registration that changes nothing
// needs no log entry.
func (c *Controller) registerHere(ctx context.Context, command topology.Register, r *flotillav1.RegisterRequest) (*flotillav1.RegisterResponse, error) {
	lead, leads := c.currentLeadership()
	if !leads {
		return nil, errElsewhere
	}
	s := lead.machine.State()
	if s.Initialised() && s.ClusterID != c.identity().ClusterID {
		// The config group was recovered, and still has its old cluster ID.
		return nil, errElsewhere
	}
	command.Highest = protocol.ReportedRange(r.Protocol, r.OldestProtocol).Current
	now := time.Now()
	changes, refusal := topology.TryRegister(s, command, now.UnixMilli())
	if n, known, err := s.CheckRegister(command); err == nil && known {
		// Commit the change as an order, which takes effect at most once. A delayed duplicate could otherwise restore
		// the addresses of an earlier start.
		if changes {
			if _, _, err = c.decideOrder(ctx, plainOrder(subjectOf(subjectNodes, "node", n.ID), command)); err != nil {
				return nil, err
			}
		}
		return completeRegistration(ctx, c, lead.machine, n.ID, r)
	}
	if clustername.Differ(r.ClusterName, s.Policy.ClusterName) {
		return nil, topology.Invalidf("the cluster has the name %q, but --cluster-name is %.140q: correct it or --join", s.Policy.ClusterName, r.ClusterName)
	}
	if taken, isTaken := errors.AsType[*topology.NameTakenError](refusal); isTaken {
		// The node asks every second while it waits, which must not fill the log.
		return nil, c.applicants.refuse(s, command.Addr, taken, now)
	}
	if err := topology.CheckCertificateNames(s, toStrings(r.CertificateNames)); err != nil && refusal == nil && s.Has(protocol.Level9) {
		return nil, err
	}
	answer, err := c.propose(ctx, command)
	if err != nil {
		return nil, err
	}
	c.applicants.admit(command.Name)
	registered, ok := answer.(topology.Registered)
	if !ok {
		return nil, fmt.Errorf("unexpected answer %T to a registration", answer)
	}
	return completeRegistration(ctx, c, lead.machine, registered.Node, r)
}

// completeRegistration stores the users and the names that a registered node brings along, and returns the response.
func completeRegistration(ctx context.Context, c *Controller, machine *Machine, node raft.NodeID, r *flotillav1.RegisterRequest) (*flotillav1.RegisterResponse, error) {
	if err := recoverUsers(ctx, c, machine.State(), node, r); err != nil {
		return nil, err
	}
	if err := CertificatesOf(c).storeNames(ctx, machine.State(), node, toStrings(r.CertificateNames)); err != nil {
		return nil, err
	}
	s := machine.State()
	return &flotillav1.RegisterResponse{ClusterId: s.ClusterID, NodeId: uint64(node), Map: mapcodec.EncodeForNodes(s.Map()),
		RecoveredUsersRevision: topology.RecoveredUsersRevision(s)}, nil
}

func identityOf(r *flotillav1.RegisterResponse) Identity {
	return Identity{ClusterID: r.GetClusterId(), Node: raft.NodeID(r.GetNodeId())}
}

// GetMap returns this node's map, or the latest map of the config group if the request sets Linearizable.
func (c *Controller) GetMap(ctx context.Context, r *flotillav1.GetMapRequest) (*flotillav1.ShardMap, error) {
	if !r.Linearizable {
		m, w := c.maps.encode(r.ChangesSince, false /* withUsers */)
		if w == nil {
			return nil, toStatus(c.noMap())
		}
		if err := checkKnowsHash(m, r.AnyHash); err != nil {
			return nil, err
		}
		return w, nil
	}
	return readState(ctx, c, flotillav1.ClusterClient.GetMap, r, func(s *topology.State) (*flotillav1.ShardMap, error) {
		m := s.Map()
		if err := checkKnowsHash(m, r.AnyHash); err != nil {
			return nil, err
		}
		return mapcodec.Encode(m), nil
	})
}

// checkKnowsHash refuses a map to a caller that would compute wrong shards from it.
func checkKnowsHash(m *shardmap.Map, callerKnowsAnyHash bool) error {
	if m.Hash == shardmap.XXHash || callerKnowsAnyHash {
		return nil
	}
	return status.Errorf(codes.FailedPrecondition, "this cluster was created with --hash %v: a gRPC client must compute shards with that hash, and set any_hash", m.Hash)
}

// WatchMap sends this node's map if its revision is higher than the requested one, and then each newer map. If the
// request sets ChangesSince, it sends only the changes. It skips maps if they change faster than it can send.
//
// If the caller is another node's MapSource, it sets the request's field Origin. The stream then ends when this node's
// replica of the config group is no longer up to date, because two nodes that watch each other would wait forever.
func (c *Controller) WatchMap(r *flotillav1.WatchMapRequest, stream grpc.ServerStreamingServer[flotillav1.ShardMap]) error {
	var lastSent *shardmap.Map
	afterRevision := r.AfterRevision
	checkEvery := time.Hour
	if r.Origin {
		checkEvery = freshCheckInterval
	}
	receiverDigest, trust := r.ChangesSince, c.maps.currentTrust()
	for {
		changed, viewChanged := c.maps.Changed(), (<-chan struct{})(nil)
		if err := c.checkOrigin(r, trust); err != nil {
			return err
		}
		if m := c.maps.Current(); m != nil && m != lastSent && (m.Revision > afterRevision || lastSent != nil) {
			if err := checkKnowsHash(m, r.AnyHash); err != nil {
				return err
			}
			var w *flotillav1.ShardMap
			if lastSent, w = c.maps.encode(receiverDigest, r.Users); w == nil {
				continue
			}
			if receiverDigest != nil {
				receiverDigest = new(w.Digest)
			}
			if err := stream.Send(w); err != nil {
				return err
			}
		}
		if r.Origin {
			viewChanged = c.viewChanged()
			if _, fresh := c.local(); !fresh {
				return cmp.Or(c.checkOrigin(r, trust), errNotFresh)
			}
		}
		sleep(stream.Context(), checkEvery, changed, viewChanged, c.ctx.Done())
		if err := stream.Context().Err(); err != nil {
			return status.FromContextError(err).Err()
		}
		if c.ctx.Err() != nil {
			return status.Error(codes.Unavailable, errStopped.Error())
		}
	}
}

// GetConfig returns the config with the given number, or the latest one for 0. The read is linearizable.
func (c *Controller) GetConfig(ctx context.Context, r *flotillav1.GetConfigRequest) (*flotillav1.Config, error) {
	return readState(ctx, c, flotillav1.ClusterClient.GetConfig, r, func(s *topology.State) (*flotillav1.Config, error) {
		config, err := s.Query(shardmap.ConfigNum(r.Num))
		if err != nil {
			return nil, err
		}
		w := configToWire(config)
		w.Pins = pinsToWire(s, config)
		return w, nil
	})
}

// ReplicaState reports, linearizably, whether a replica was removed.
func (c *Controller) ReplicaState(ctx context.Context, r *flotillav1.ReplicaStateRequest) (*flotillav1.ReplicaStateResponse, error) {
	return readState(ctx, c, flotillav1.ClusterClient.ReplicaState, r, func(s *topology.State) (*flotillav1.ReplicaStateResponse, error) {
		removed, known := s.Removed(raft.ReplicaKey{Group: raft.GroupID(r.Group), Replica: raft.ReplicaID(r.ReplicaId)})
		return &flotillav1.ReplicaStateResponse{Removed: removed, Known: known}, nil
	})
}
