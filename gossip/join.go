package gossip

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/base/hosts"
)

const (
	// joinsMax limits the addresses that are tried concurrently.
	joinsMax = 16
	// rememberedMax limits the addresses from Options.Remembered that are tried in one round.
	rememberedMax = 3
	// diagnoseMax is the timeout for Options.Diagnose.
	diagnoseMax = 2 * time.Second
)

// attempt is the outcome of trying to join through one address.
type attempt struct {
	addr string
	err  error
	// diagnosis is the result of Options.Diagnose.
	diagnosis string
}

// String returns the address, with the diagnosis if there is one.
func (a attempt) String() string {
	if a.diagnosis != "" {
		return a.addr + " (" + a.diagnosis + ")"
	}
	return a.addr
}

// joinForever periodically tries the seed addresses (Options.Join) and remembered addresses whose nodes are not
// members. It retries quickly at first, and slowly once it has found a member. This also reunites the nodes after a
// partition.
func (g *Gossip) joinForever() {
	lastContact := time.Now()
	wasMember := false
	for turn := 0; ; turn++ {
		silent := g.join(g.ctx, append(slices.Clone(g.options.Join), g.remembered(turn)...))
		if g.ctx.Err() != nil {
			return
		}
		g.setSilent(silent)
		pause := joinPauseMax
		if g.list.NumMembers() > 1 {
			lastContact = time.Now()
			wasMember = true
			g.setLonely(nil)
		} else {
			if !wasMember {
				pause = backoff.Backoff{First: joinPauseMin, Most: joinPauseMax}.Wait(turn + 1)
			}
			g.diagnose(silent)
			known := slices.ContainsFunc(silent, func(a attempt) bool { return a.diagnosis != "" })
			if known || time.Since(lastContact) > lonelyAfter {
				g.setLonely(silent)
			}
		}
		select {
		case <-time.After(pause):
		case <-g.ctx.Done():
			return
		}
	}
}

// remembered returns the next few addresses from Options.Remembered. Successive rounds cycle through all of them.
func (g *Gossip) remembered(turn int) []string {
	if g.options.Remembered == nil {
		return nil
	}
	all := slices.DeleteFunc(g.options.Remembered(), func(addr string) bool { return slices.Contains(g.options.Join, addr) })
	if len(all) <= rememberedMax {
		return all
	}
	some := make([]string, rememberedMax)
	for i := range some {
		some[i] = all[(turn*rememberedMax+i)%len(all)]
	}
	return some
}

// Meet immediately tries each seed address whose node is not a member, and returns those that do not answer. Members
// then contains the nodes that have answered, and all nodes that they know.
func (g *Gossip) Meet(ctx context.Context) (silent []string) {
	for _, a := range g.join(ctx, g.options.Join) {
		silent = append(silent, a.addr)
	}
	return silent
}

// join tries each address whose node is not a member, and returns the failed attempts. It resolves host names on each
// attempt.
func (g *Gossip) join(ctx context.Context, addrs []string) (silent []attempt) {
	attempts := make([]attempt, len(addrs))
	slots := make(chan struct{}, joinsMax)
	var trying sync.WaitGroup
	for i, addr := range addrs {
		slots <- struct{}{}
		trying.Go(func() {
			defer func() { <-slots }()
			attempts[i] = attempt{addr: addr, err: g.joinOne(ctx, addr)}
		})
	}
	trying.Wait()
	return slices.DeleteFunc(attempts, func(a attempt) bool { return a.err == nil })
}

// joinOne joins the nodes at an address that are not members yet. A name may resolve to the
// addresses of many nodes, including this one. joinOne tries all others and succeeds if one
// answers.
func (g *Gossip) joinOne(ctx context.Context, addr string) error {
	if g.isJoined(addr) {
		return nil
	}
	lookup := g.options.lookup
	if lookup == nil {
		lookup = hosts.LookupPort
	}
	targets, err := lookup(ctx, addr)
	if err != nil {
		return err
	}
	errs := make([]error, min(len(targets), joinsMax))
	var trying sync.WaitGroup
	answered := false
	others := 0
	for i, target := range targets[:len(errs)] {
		switch at := target.String(); {
		case at == g.addr:
		case g.isMember(at):
			answered = true
		default:
			others++
			trying.Go(func() { _, errs[i] = g.list.Join([]string{at}) })
		}
	}
	trying.Wait()
	failed := slices.DeleteFunc(errs, func(err error) bool { return err == nil })
	if !answered && others > 0 && len(failed) == others {
		return errors.Join(failed...)
	}
	if len(targets) == 1 {
		g.mu.Lock()
		g.resolved[addr] = targets[0].String()
		g.mu.Unlock()
	}
	return nil
}

// isJoined reports whether the node that was last found at a seed address is still a member.
func (g *Gossip) isJoined(addr string) bool {
	g.mu.Lock()
	at := g.resolved[addr]
	g.mu.Unlock()
	return at != "" && g.isMember(at)
}

// isMember reports whether another member has this gossip address.
func (g *Gossip) isMember(at string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, m := range g.seen {
		if m.GossipAddr == at {
			return true
		}
	}
	return false
}

// expects reports whether host belongs to a member or a seed address.
func (g *Gossip) expects(host string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	is := func(addr string) bool {
		known, _, _ := net.SplitHostPort(addr)
		return known == host
	}
	for _, m := range g.seen {
		if is(m.GossipAddr) {
			return true
		}
	}
	for addr, at := range g.resolved {
		if is(addr) || is(at) {
			return true
		}
	}
	return slices.ContainsFunc(g.options.Join, is)
}

// diagnose adds the diagnosis of Options.Diagnose to each attempt.
func (g *Gossip) diagnose(silent []attempt) {
	if g.options.Diagnose == nil {
		return
	}
	ctx, cancel := context.WithTimeout(g.ctx, diagnoseMax)
	defer cancel()
	var asking sync.WaitGroup
	for i := range silent[:min(len(silent), joinsMax)] {
		asking.Go(func() { silent[i].diagnosis = g.options.Diagnose(ctx, silent[i].addr) })
	}
	asking.Wait()
}

// setLonely records the failed attempts for Lonely; silent is nil if there are other members. It logs a warning when
// the node becomes isolated.
func (g *Gossip) setLonely(silent []attempt) {
	var lonely []string
	var errs []error
	for _, a := range silent {
		lonely = append(lonely, a.String())
		errs = append(errs, a.err)
	}
	g.mu.Lock()
	changed := len(lonely) > 0 && len(g.lonely) == 0
	g.lonely = lonely
	g.mu.Unlock()
	if changed {
		g.logger.Warn("no node answers at the gossip addresses to join: check the addresses, and that all nodes have the same gossip key", "addresses", lonely,
			"error", strings.Join(strings.Fields(errors.Join(errs...).Error()), " "))
	}
}

// setSilent records which of the addresses in Options.Join have not answered.
func (g *Gossip) setSilent(silent []attempt) {
	var addrs []string
	for _, a := range silent {
		if slices.Contains(g.options.Join, a.addr) {
			addrs = append(addrs, a.addr)
		}
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.silent = addrs
}

// Silent returns the seed addresses at which no node has answered. Unlike Lonely, it reports them from the start, and
// even if there are other members.
func (g *Gossip) Silent() []string {
	g.mu.Lock()
	silent := slices.Clone(g.silent)
	g.mu.Unlock()
	return slices.DeleteFunc(silent, func(addr string) bool { return g.isJoined(addr) || g.isMember(addr) })
}

// Lonely returns the seed addresses if none of them has answered for some seconds, each with the reason if it is known.
// It returns nil if there are other members.
func (g *Gossip) Lonely() []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.seen) > 0 {
		return nil
	}
	return g.lonely
}
