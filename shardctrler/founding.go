package shardctrler

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
)

// If several nodes run Init at the same time, only one may create a cluster. So Init needs
// the agreement of every reachable node that has no cluster.
//
// A node first marks itself as a candidate, then looks for other nodes, and then asks all of
// them. If two nodes do this at the same time, each is a candidate before it asks the other,
// so at least one of them learns of the other. The one with the lower random ID goes first.
// The other asks again until there is a cluster, which it names in its error, or until the
// first has given up or failed.
//
// A node remembers which nodes have asked it, because gossip may not know them yet, and asks
// them in turn. It remembers nothing else, so a node that fails holds up the others for
// seconds at most.

// Times of this agreement.
const (
	foundingPauseMin  = 10 * time.Millisecond // between two rounds of questions
	foundingPauseMax  = 200 * time.Millisecond
	foundingAnswerMax = time.Second      // for one answer
	foundingRoundMax  = 2 * time.Second  // a longer round does not count, because the process was suspended
	foundingSilentMax = 3 * time.Second  // how long to wait for a known node that does not answer: it may be starting
	foundingMax       = 9 * time.Second  // in all; the command waits for 10 s
	foundingAsksMax   = 64               // questions at once, and remembered nodes that have asked
	foundingAskedMax  = 10 * time.Second // how long they are remembered; then gossip knows them
)

// candidacy is whether this node wants to create a cluster. See above.
type candidacy struct {
	self  string // random id
	state candidacyState
}

type candidacyState uint8

const (
	candidacyNone candidacyState = iota
	candidacyAsking
	candidacyYielded  // while asking, to a node with a lower random ID
	candidacyFounding // all have agreed
)

// ask begins a round of questions to all others.
func (c *candidacy) ask() { c.state = candidacyAsking }

// asked answers another node that wants to create a cluster.
func (c *candidacy) asked(by string) (objects bool) {
	switch c.state {
	case candidacyFounding:
		return true
	case candidacyAsking, candidacyYielded:
		if by < c.self {
			c.state = candidacyYielded
			return false
		}
		return true
	}
	return false
}

// found ends a round without objections; false: another node goes first.
func (c *candidacy) found() bool {
	if c.state == candidacyYielded {
		return false
	}
	c.state = candidacyFounding
	return true
}

// withdraw ends the candidacy, with or without a cluster.
func (c *candidacy) withdraw() { c.state = candidacyNone }

// lockedCandidacy is a candidacy for concurrent use.
type lockedCandidacy struct {
	mu sync.Mutex
	candidacy
	askers map[string]time.Time // when the node at each address has asked
}

// askedBy answers a node and remembers it.
func (c *lockedCandidacy) askedBy(id, addr string) (objects bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.askers == nil {
		c.askers = make(map[string]time.Time)
	}
	c.forget()
	if _, known := c.askers[addr]; addr != "" && (known || len(c.askers) < foundingAsksMax) {
		c.askers[addr] = time.Now()
	}
	return c.asked(id)
}

// recent returns the nodes that have asked recently.
func (c *lockedCandidacy) recent() (peers []Peer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.forget()
	for addr := range c.askers {
		peers = append(peers, Peer{Addr: addr})
	}
	return peers
}

// forget drops the others.
func (c *lockedCandidacy) forget() {
	maps.DeleteFunc(c.askers, func(_ string, at time.Time) bool { return time.Since(at) > foundingAskedMax })
}

func (c *lockedCandidacy) change(step func(*candidacy)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	step(&c.candidacy)
}

// founders is the Founding service.
type founders struct {
	flotillav1.UnimplementedFoundingServer
	controller *Controller
}

// Founding returns the service by which nodes agree which of them creates a cluster;
// see Init.
func (c *Controller) Founding() flotillav1.FoundingServer { return founders{controller: c} }

// MayFound answers another node. It reads the cluster ID after the candidacy, because a
// candidacy that has just ended may have set it.
func (f founders) MayFound(_ context.Context, r *flotillav1.MayFoundRequest) (*flotillav1.MayFoundResponse, error) {
	answer := &flotillav1.MayFoundResponse{Objects: f.controller.candidacy.askedBy(r.RandomId, r.Addr)}
	answer.ClusterId, answer.Protocol = f.controller.identity().ClusterID, f.controller.options.Levels.Highest()
	return answer, nil
}

// agree waits until every reachable node without a cluster lets this node create one. The
// caller must withdraw the candidacy in any case. level is the highest feature level that all known
// nodes support. silent are the addresses to join, if no node answered at any.
func (c *Controller) agree(ctx context.Context) (level uint32, silent []string, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, foundingMax, fmt.Errorf("no agreement within %s", foundingMax))
	defer cancel()
	c.candidacy.change((*candidacy).ask)
	var met []Peer
	if c.options.Meet != nil { // once: a node that starts later finds this one and asks it
		met, silent = c.options.Meet(ctx)
	}
	began, rounds := time.Now(), 0
	for {
		round := time.Now()
		c.candidacy.change((*candidacy).ask)
		verdicts := c.askAll(ctx, slices.Concat(c.options.Peers.Peers(), met, c.candidacy.recent()))
		var objects, unanswered []string
		for _, v := range verdicts {
			switch {
			case v.cluster != "":
				return 0, nil, fmt.Errorf("%w: the node at %s belongs to cluster %s", ErrHeardOfCluster, v.addr, v.cluster)
			case v.objects:
				objects = append(objects, v.addr)
			case v.err != nil:
				unanswered = append(unanswered, v.addr)
			}
		}
		patient := len(unanswered) == 0 || time.Since(began) > foundingSilentMax
		if len(objects) == 0 && patient && time.Since(round) < foundingRoundMax && ctx.Err() == nil {
			agreed := false
			c.candidacy.change(func(c *candidacy) { agreed = c.found() })
			if agreed {
				if len(unanswered) > 0 {
					c.logger.Warn("creating the cluster although some known nodes did not answer", "addrs", unanswered)
				}
				if len(verdicts) > 0 {
					silent = nil
				}
				return commonLevel(c.options.Levels.Highest(), verdicts), silent, nil
			}
		}
		sleep(ctx, backoff.Backoff{First: foundingPauseMin, Most: foundingPauseMax}.Wait(rounds))
		rounds++
		if ctx.Err() != nil {
			return 0, nil, disagreement(ctx, objects, unanswered)
		}
	}
}

// commonLevel returns the highest feature level that this node and all others support. A node that
// did not answer may be of the first release.
func commonLevel(own uint32, others []verdict) uint32 {
	for _, v := range others {
		own = min(own, max(protocol.Lowest, v.highest))
	}
	return own
}

// disagreement is the error of an Init that got no agreement in time.
func disagreement(ctx context.Context, objects, unanswered []string) error {
	switch {
	case len(objects) > 0:
		return status.Errorf(codes.FailedPrecondition, "another node is creating a cluster (%s): see `flotilla status`, and try again if there is none", strings.Join(objects, ", "))
	case len(unanswered) > 0:
		return status.Errorf(codes.FailedPrecondition, "nodes that gossip found do not answer (%s): start or stop them, then try again", strings.Join(unanswered, ", "))
	}
	return context.Cause(ctx)
}

// verdict is a node's answer to whether this one may create a cluster.
type verdict struct {
	addr    string
	cluster string // that it belongs to
	objects bool
	highest uint32 // feature level that it supports; 0: it is of the first release, or did not answer
	err     error  // no answer
}

// askAll asks all peers except this node. A peer that is known to belong to a cluster
// need not be asked.
func (c *Controller) askAll(ctx context.Context, peers []Peer) []verdict {
	ctx, cancel := context.WithTimeout(ctx, foundingAnswerMax)
	defer cancel()
	seen := []string{"", c.options.Registration.Addr}
	var verdicts []*verdict
	slots := make(chan struct{}, foundingAsksMax)
	var asking sync.WaitGroup
	for _, peer := range peers {
		if slices.Contains(seen, peer.Addr) {
			continue
		}
		seen = append(seen, peer.Addr)
		v := &verdict{addr: peer.Addr, cluster: peer.ClusterID}
		verdicts = append(verdicts, v)
		if v.cluster != "" {
			continue
		}
		slots <- struct{}{}
		asking.Go(func() {
			defer func() { <-slots }()
			c.askFor(ctx, v)
		})
	}
	asking.Wait()
	answers := make([]verdict, len(verdicts))
	for i, v := range verdicts {
		answers[i] = *v
	}
	return answers
}

func (c *Controller) askFor(ctx context.Context, v *verdict) {
	conn, err := c.dial(v.addr)
	if err != nil {
		v.err = err
		return
	}
	answer, err := flotillav1.NewFoundingClient(conn).MayFound(ctx, &flotillav1.MayFoundRequest{RandomId: c.options.Registration.RandomID, Addr: c.options.Registration.Addr})
	if status.Code(err) == codes.Unimplemented {
		return // an older release, which never objects
	}
	v.cluster, v.objects, v.highest, v.err = answer.GetClusterId(), answer.GetObjects(), answer.GetProtocol(), err
}
