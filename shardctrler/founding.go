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
)

// If several nodes run Init at the same time, only one may create a cluster. So Init needs
// the agreement of every reachable node that has no cluster.
//
// A node first marks itself as a candidate, then discovers the other nodes, and then asks all of them. If two nodes
// do this at the same time, each is a candidate before it asks the other, so at least one learns of the other. The
// node with the lower random ID wins. The loser keeps asking until the winner has created the cluster, given up or
// failed. If the winner has created a cluster, the loser's Init fails with an error that names that cluster.
//
// A node remembers the nodes that have asked it and asks them in turn, because gossip may not know them yet. It
// keeps no other state, so a failed node delays the others by a few seconds at most.

const (
	// foundingPauseMin and foundingPauseMax bound the pause between two rounds of requests.
	foundingPauseMin = 10 * time.Millisecond
	foundingPauseMax = 200 * time.Millisecond
	// foundingRequestTimeout limits the wait for a response.
	foundingRequestTimeout = time.Second
	// A round that takes longer than foundingRoundMax is discarded, because the process must have been suspended.
	foundingRoundMax = 2 * time.Second
	// foundingSilentMax limits the wait for a known node that does not respond. It may still be starting.
	foundingSilentMax = 3 * time.Second
	// foundingTimeout limits the whole agreement. The command line waits for 10 s.
	foundingTimeout = 9 * time.Second
	// foundingAsksMax limits both the concurrent requests and the number of remembered askers.
	foundingAsksMax = 64
	// askerTTL is how long this node remembers a node that has asked it. By then gossip knows that node.
	askerTTL = 10 * time.Second
)

// candidacy is the state of this node's attempt to create a cluster.
type candidacy struct {
	// ownID is this node's random ID.
	ownID string
	state candidacyState
}

type candidacyState uint8

const (
	candidacyNone candidacyState = iota
	candidacyAsking
	// candidacyYielded means that a candidate with a lower random ID has asked during the current round.
	candidacyYielded
	// candidacyFounding means that all nodes have agreed.
	candidacyFounding
)

// beginRound begins a round of requests to all other nodes.
func (c *candidacy) beginRound() { c.state = candidacyAsking }

// handleRequest handles the request of another candidate, and reports whether this node objects.
func (c *candidacy) handleRequest(askerID string) (hasObjection bool) {
	switch c.state {
	case candidacyFounding:
		return true
	case candidacyAsking, candidacyYielded:
		if askerID < c.ownID {
			c.state = candidacyYielded
			return false
		}
		return true
	}
	return false
}

// finishRound ends a round in which no node objected. It returns false if this node has yielded to another candidate.
func (c *candidacy) finishRound() bool {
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
	// askers maps the address of each node that has asked to the time of its request.
	askers map[string]time.Time
}

// handleRequestFrom is like handleRequest, and also remembers the asker's address.
func (c *lockedCandidacy) handleRequestFrom(id, addr string) (hasObjection bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.askers == nil {
		c.askers = make(map[string]time.Time)
	}
	c.expireAskers()
	if _, known := c.askers[addr]; addr != "" && (known || len(c.askers) < foundingAsksMax) {
		c.askers[addr] = time.Now()
	}
	return c.handleRequest(id)
}

// recentAskers returns the nodes that have asked recently.
func (c *lockedCandidacy) recentAskers() (peers []Peer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.expireAskers()
	for addr := range c.askers {
		peers = append(peers, Peer{Addr: addr})
	}
	return peers
}

// expireAskers drops the askers that are older than askerTTL.
func (c *lockedCandidacy) expireAskers() {
	maps.DeleteFunc(c.askers, func(_ string, askedAt time.Time) bool { return time.Since(askedAt) > askerTTL })
}

func (c *lockedCandidacy) update(step func(*candidacy)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	step(&c.candidacy)
}

// foundingServer implements the Founding service.
type foundingServer struct {
	flotillav1.UnimplementedFoundingServer
	controller *Controller
}

// Founding returns the service by which nodes agree which of them creates a cluster;
// see Init.
func (c *Controller) Founding() flotillav1.FoundingServer { return foundingServer{controller: c} }

// MayFound handles the request of another candidate. It checks this node's candidacy first, and reads the cluster ID
// afterwards, because a candidacy that has just ended may have created a cluster.
func (f foundingServer) MayFound(_ context.Context, r *flotillav1.MayFoundRequest) (*flotillav1.MayFoundResponse, error) {
	answer := &flotillav1.MayFoundResponse{Objects: f.controller.candidacy.handleRequestFrom(r.RandomId, r.Addr)}
	answer.ClusterId = f.controller.identity().ClusterID
	answer.Protocol = f.controller.options.Levels.Highest()
	return answer, nil
}

// awaitAgreement waits until every reachable node without a cluster lets this node create one. The caller must withdraw the
// candidacy in any case. The result level is the highest feature level that all responding nodes support. If no other node
// was found at all, the result silentAddrs lists the join addresses at which no node responded.
func (c *Controller) awaitAgreement(ctx context.Context) (level uint32, silentAddrs []string, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, foundingTimeout, fmt.Errorf("no agreement within %s", foundingTimeout))
	defer cancel()
	c.candidacy.update((*candidacy).beginRound)
	var discovered []Peer
	// One call of Meet is enough, because a node that starts later finds this one and asks it.
	if c.options.Meet != nil {
		discovered, silentAddrs = c.options.Meet(ctx)
	}
	if obstacle, _ := c.options.Joining(); obstacle != "" {
		return 0, nil, fmt.Errorf("%w: %s", errHeardOfCluster, obstacle)
	}
	began := time.Now()
	rounds := 0
	for {
		roundStart := time.Now()
		c.candidacy.update((*candidacy).beginRound)
		answers := c.askAll(ctx, slices.Concat(c.options.Peers.Peers(), discovered, c.candidacy.recentAskers()))
		var objectors, unanswered []string
		for _, v := range answers {
			switch {
			case v.clusterID != "":
				return 0, nil, fmt.Errorf("%w: the node at %s belongs to cluster %s", errHeardOfCluster, v.addr, v.clusterID)
			case v.hasObjection:
				objectors = append(objectors, v.addr)
			case v.err != nil:
				unanswered = append(unanswered, v.addr)
			}
		}
		waitedEnough := len(unanswered) == 0 || time.Since(began) > foundingSilentMax
		if len(objectors) == 0 && waitedEnough && time.Since(roundStart) < foundingRoundMax && ctx.Err() == nil {
			agreed := false
			c.candidacy.update(func(c *candidacy) { agreed = c.finishRound() })
			if agreed {
				if len(unanswered) > 0 {
					c.logger.Warn("creating the cluster although some known nodes did not answer", "addrs", unanswered)
				}
				if len(answers) > 0 {
					silentAddrs = nil
				}
				return commonLevel(c.options.Levels.Highest(), answers), silentAddrs, nil
			}
		}
		sleep(ctx, backoff.Backoff{First: foundingPauseMin, Max: foundingPauseMax}.Delay(rounds))
		rounds++
		if ctx.Err() != nil {
			return 0, nil, disagreementError(ctx, objectors, unanswered)
		}
	}
}

// commonLevel returns the highest feature level that this node and all responding nodes support. If a silent node turns
// out to be older, its registration is refused. That is easier to mend than a cluster without its safeguards.
func commonLevel(level uint32, others []foundingAnswer) uint32 {
	for _, v := range others {
		if v.err == nil {
			level = min(level, v.highestLevel)
		}
	}
	return level
}

// disagreementError is the error of an Init that got no agreement in time.
func disagreementError(ctx context.Context, objectors, unanswered []string) error {
	switch {
	case len(objectors) > 0:
		return status.Errorf(codes.FailedPrecondition, "another node is creating a cluster (%s): see `flotilla status`, and try again if there is none", strings.Join(objectors, ", "))
	case len(unanswered) > 0:
		return status.Errorf(codes.FailedPrecondition, "nodes that gossip found do not answer (%s): start or stop them, then try again", strings.Join(unanswered, ", "))
	}
	return context.Cause(ctx)
}

// foundingAnswer is another node's response to the request to create a cluster.
type foundingAnswer struct {
	addr string
	// clusterID is the ID of the cluster that the node belongs to, or empty.
	clusterID    string
	hasObjection bool
	// highestLevel is the node's highest feature level.
	highestLevel uint32
	// err is set if the node did not respond.
	err error
}

// askAll asks all peers except this node. A peer that is known to belong to a cluster
// need not be asked.
func (c *Controller) askAll(ctx context.Context, peers []Peer) []foundingAnswer {
	ctx, cancel := context.WithTimeout(ctx, foundingRequestTimeout)
	defer cancel()
	seen := []string{"", c.options.Registration.Addr}
	var pending []*foundingAnswer
	requestSlots := make(chan struct{}, foundingAsksMax)
	var requests sync.WaitGroup
	for _, peer := range peers {
		if slices.Contains(seen, peer.Addr) {
			continue
		}
		seen = append(seen, peer.Addr)
		v := &foundingAnswer{addr: peer.Addr, clusterID: peer.ClusterID}
		pending = append(pending, v)
		if v.clusterID != "" {
			continue
		}
		requestSlots <- struct{}{}
		requests.Go(func() {
			defer func() { <-requestSlots }()
			c.askOne(ctx, v)
		})
	}
	requests.Wait()
	answers := make([]foundingAnswer, len(pending))
	for i, v := range pending {
		answers[i] = *v
	}
	return answers
}

func (c *Controller) askOne(ctx context.Context, v *foundingAnswer) {
	conn, err := c.dial(v.addr)
	if err != nil {
		v.err = err
		return
	}
	answer, err := flotillav1.NewFoundingClient(conn).MayFound(ctx, &flotillav1.MayFoundRequest{RandomId: c.options.Registration.RandomID, Addr: c.options.Registration.Addr})
	v.clusterID, v.hasObjection, v.highestLevel, v.err = answer.GetClusterId(), answer.GetObjects(), answer.GetProtocol(), err
}
