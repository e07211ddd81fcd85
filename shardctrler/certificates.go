package shardctrler

import (
	"context"
	"errors"
	"slices"
	"time"

	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// Certificates records the common names of the nodes' TLS certificates in the cluster's metadata, from which each node gets
// them with its shard map. That needs feature level 9, a cluster-wide version that rises after an upgrade.
type Certificates struct{ c *Controller }

// CertificatesOf returns the part of a controller that registers certificates.
func CertificatesOf(c *Controller) Certificates { return Certificates{c} }

const (
	// certificatesCheckEvery is how often a node compares its names with a map that has not changed.
	certificatesCheckEvery = time.Minute
	// certificatesRetryEvery is the minimum interval between two attempts to register missing names.
	certificatesRetryEvery = time.Second
)

// storeNames stores the names of a registered node's certificates at the leader.
func (r Certificates) storeNames(ctx context.Context, s *topology.State, node raft.NodeID, names []string) error {
	if !s.Has(protocol.Level9) || slices.Equal(topology.CertificateNamesOf(s, node), names) {
		return nil
	}
	// A refused node keeps asking, which must not fill the log.
	if err := topology.CheckCertificateNames(s, names); err != nil {
		return err
	}
	_, err := r.c.propose(ctx, topology.NameCertificates{Node: node, Names: names})
	return err
}

// Register replaces the common names of this node's certificates, and returns the revision of the users that
// has them. It returns 0 if the node is in no cluster that keeps such names.
func (r Certificates) Register(ctx context.Context, names []string) (revision uint64, err error) {
	if m := r.c.maps.Current(); m == nil || m.Level < protocol.Level9 {
		return 0, nil
	}
	ctx, cancel := context.WithTimeout(ctx, registerTimeout)
	defer cancel()
	response, err := r.c.Register(ctx, registerRequest(&r.c.options, r.c.identity(), names))
	if err != nil {
		return 0, errors.New(status.Convert(err).Message())
	}
	return response.GetMap().GetUsers().GetRevision(), nil
}

// keepRegistered registers this node's names again if the map lacks one. A renewal may have coincided with the
// upgrade, a delayed registration may have restored earlier names, or a recovery may have lost them.
func (r Certificates) keepRegistered(ctx context.Context) {
	for ctx.Err() == nil && len(r.c.options.CertificateNames()) > 0 {
		changed := r.c.maps.Changed()
		if names := r.c.options.CertificateNames(); r.lacksRegistration(names) {
			_, _ = r.Register(ctx, names) // The next round repeats it.
			sleep(ctx, certificatesRetryEvery)
		} else {
			sleep(ctx, certificatesCheckEvery, changed)
		}
	}
}

// lacksRegistration reports whether this node is in a map of level 9 that lacks one of its names.
func (r Certificates) lacksRegistration(names []string) bool {
	m := r.c.maps.Current()
	if m == nil || m.Level < protocol.Level9 {
		return false
	}
	_, isMember := m.Node(r.c.self())
	registered := m.Access.NamesOf(r.c.self())
	return isMember && slices.ContainsFunc(names, func(name string) bool { return !slices.Contains(registered, name) })
}
