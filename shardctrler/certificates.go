package shardctrler

import (
	"context"
	"errors"
	"slices"
	"time"

	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// This file registers the common names of the nodes' certificates, which needs feature level 9.

const (
	// certificatesCheckEvery is how often a node compares its names with a map that has not changed.
	certificatesCheckEvery = time.Minute
	// certificatesRetryEvery is the minimum interval between two attempts to register missing names.
	certificatesRetryEvery = time.Second
)

// completeRegistration stores the names of a registered node's certificates at the leader, and returns the response.
func (c *Controller) completeRegistration(ctx context.Context, machine *Machine, node raft.NodeID, names []string) (*flotillav1.RegisterResponse, error) {
	if s := machine.State(); s.Has(protocol.Level9) && !slices.Equal(topology.CertificateNamesOf(s, node), names) {
		// A refused node keeps asking, which must not fill the log.
		if err := topology.CheckCertificateNames(s, names); err != nil {
			return nil, err
		}
		if _, err := c.propose(ctx, topology.NameCertificates{Node: node, Names: names}); err != nil {
			return nil, err
		}
	}
	return registerResponse(machine.State(), node), nil
}

// RegisterCertificates replaces the common names of this node's certificates, and returns the revision of the users that
// has them. It returns 0 if the node is in no cluster that keeps such names.
func (c *Controller) RegisterCertificates(ctx context.Context, names []string) (revision uint64, err error) {
	if m := c.maps.Current(); m == nil || m.Level < protocol.Level9 {
		return 0, nil
	}
	ctx, cancel := context.WithTimeout(ctx, registerTimeout)
	defer cancel()
	response, err := c.Register(ctx, c.registerRequest(c.identity(), names))
	if err != nil {
		return 0, errors.New(status.Convert(err).Message())
	}
	return response.GetMap().GetUsers().GetRevision(), nil
}

// keepCertificatesRegistered registers this node's names again if the map lacks one. A renewal may have coincided with the
// upgrade, a delayed registration may have restored earlier names, or a recovery may have lost them.
func (c *Controller) keepCertificatesRegistered(ctx context.Context) {
	for ctx.Err() == nil && len(c.options.CertificateNames()) > 0 {
		changed := c.maps.Changed()
		if names := c.options.CertificateNames(); c.lacksRegistration(names) {
			_, _ = c.RegisterCertificates(ctx, names) // The next round repeats it.
			sleep(ctx, certificatesRetryEvery)
		} else {
			sleep(ctx, certificatesCheckEvery, changed)
		}
	}
}

// lacksRegistration reports whether this node is in a map of level 9 that lacks one of its names.
func (c *Controller) lacksRegistration(names []string) bool {
	m := c.maps.Current()
	if m == nil || m.Level < protocol.Level9 {
		return false
	}
	_, isMember := m.Node(c.self())
	registered := m.Access.NamesOf(c.self())
	return isMember && slices.ContainsFunc(names, func(name string) bool { return !slices.Contains(registered, name) })
}
