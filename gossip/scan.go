package gossip

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// Before a new node joins a cluster, it scans its seeds (the --join addresses): it asks each for its members, without
// joining. A scan ends when all seeds have answered or failed. Once one has led to a cluster, the others get only one of
// these grace periods, so that a dead seed delays the node little.
const (
	scanGrace = tcpTimeout
	// scanGraceIfSilent applies to an address that did not answer in the previous scan.
	scanGraceIfSilent = 250 * time.Millisecond
)

// Choice returns where the settings of this node lead. It is empty if the node has a cluster, or is not strict.
func (g *Gossip) Choice() Choice {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.memberTable.currentChoice(time.Now())
}

func (g *Gossip) isChoosing() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.memberTable.isChoosing()
}

// chooseAndJoin looks at all seeds, chooses a cluster, and only then joins. It returns the seeds that did not answer.
func (g *Gossip) chooseAndJoin(ctx context.Context) (failedAttempts []attempt) {
	g.mu.Lock()
	number := g.memberTable.beginScan()
	s := &scan{gossip: g, wasSilent: g.silentTargets, findings: findings{isSilent: make(map[string]bool)}}
	s.hurry, s.hurryUp = context.WithCancel(g.news)
	g.mu.Unlock()
	defer s.hurryUp()
	failedAttempts = tryEach(g.options.Join, func(seed string) error { return s.visitSeed(ctx, seed) })
	if g.ctx.Err() != nil {
		return failedAttempts
	}

	s.reachesAnySeed = len(failedAttempts) < len(g.options.Join)

	g.mu.Lock()
	previous := g.memberTable.choice
	g.memberTable.endScan(number, s.findings)
	choice := g.memberTable.choice
	g.silentTargets = s.isSilent
	if choice.Obstacle != "" {
		// The node waits anyway, and a slow answer may remove the obstacle.
		g.silentTargets = nil
	}
	g.mu.Unlock()
	if choice.Obstacle != "" && choice.Obstacle != previous.Obstacle {
		g.logger.Error("the node joins no cluster", "reason", choice.Obstacle)
	}
	g.notifyChange()

	var joins sync.WaitGroup
	for _, gossipAddr := range g.addrsToJoin(choice, s.sightings) {
		// The next scan repeats a join that fails.
		joins.Go(func() { _, _ = g.list.Join([]string{gossipAddr}) })
	}
	joins.Wait()
	return failedAttempts
}

// addrsToJoin returns the gossip addresses through which to join the chosen cluster. If the seeds lead to none, it
// returns those of the other new nodes.
func (g *Gossip) addrsToJoin(choice Choice, sightings []sighting) (addrs []string) {
	if choice.Obstacle != "" {
		return nil
	}
	for _, s := range sightings {
		isUseful := len(choice.Leads) == 0 || len(s.leads()) > 0
		if isUseful && !g.knowsAsSeen(s) && !slices.Contains(addrs, s.gossipAddr) {
			addrs = append(addrs, s.gossipAddr)
		}
	}
	return addrs[:min(len(addrs), joinsMax)]
}

// knowsAsSeen reports whether the node that has answered is a member, with the metadata that it has shown.
func (g *Gossip) knowsAsSeen(s sighting) bool {
	owner, isKnown := s.owner()
	isRegistered := owner.ClusterID != ""
	if !isRegistered && len(s.leads()) > 0 {
		return false // Its list has the members that this node needs.
	}
	return isKnown && slices.Contains(g.Members(), owner)
}

// scan looks at each address of each seed once.
type scan struct {
	gossip *Gossip
	// wasSilent has the seeds and gossip addresses that did not answer in the previous scan.
	wasSilent map[string]bool
	// hurry ends when a seed leads to a cluster, or when gossip has news of one.
	hurry   context.Context
	hurryUp context.CancelFunc

	// mu guards findings while the scan runs.
	mu sync.Mutex
	findings
}

// findings is the result of a scan.
type findings struct {
	sightings []sighting
	// isSilent has the gossip addresses that did not answer, and the nameKey of each seed that did not resolve.
	isSilent map[string]bool
	// reachesAnySeed is true if a seed has answered, or is this node.
	reachesAnySeed bool
}

func nameKey(seed string) string { return "name " + seed }

// visitSeed looks at the addresses of a seed. It fails if the name does not resolve, or if there are other nodes and
// none of them answers.
func (s *scan) visitSeed(ctx context.Context, seed string) error {
	var targets []string
	err := s.try(ctx, nameKey(seed), func(ctx context.Context) (err error) {
		targets, err = s.gossip.resolve(ctx, seed)
		return err
	})
	if err != nil {
		return err
	}
	failures := tryEach(targets, func(gossipAddr string) error {
		return s.try(ctx, gossipAddr, func(ctx context.Context) error { return s.visit(ctx, seed, gossipAddr) })
	})
	if len(failures) < len(targets) {
		return nil
	}
	return joinErrors(failures)
}

func (s *scan) visit(ctx context.Context, seed, gossipAddr string) error {
	members, err := s.gossip.look(ctx, gossipAddr)
	if err != nil {
		return err
	}
	seen := sighting{seed: seed, gossipAddr: gossipAddr, members: members}
	if len(seen.leads()) > 0 {
		s.hurryUp()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sightings = append(s.sightings, seen)
	return nil
}

// try runs one step, which it cancels if the scan is in a hurry and the step's grace has passed. It records a failure
// under the given key.
func (s *scan) try(ctx context.Context, key string, step func(context.Context) error) error {
	grace := scanGrace
	if s.wasSilent[key] {
		grace = scanGraceIfSilent
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(s.hurry, func() {
		_ = tick.Sleep(ctx, grace) // An error means that the step has ended.
		cancel()
	})
	defer stop()
	err := step(ctx)
	if err != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.isSilent[key] = true
	}
	return err
}
