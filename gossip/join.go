package gossip

import (
	"cmp"
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/network/hosts"
)

const (
	// joinsMax limits the addresses that are tried concurrently.
	joinsMax = 16
	// rememberedMax limits the addresses from Options.Remembered that are tried in one round.
	rememberedMax = 3
	// diagnoseTimeout is the timeout for Options.Diagnose.
	diagnoseTimeout = 2 * time.Second
	// sameKeyAdvice tells an operator how to fix a mismatch of gossip keys.
	sameKeyAdvice = "give all nodes the same --gossip-key-file"
)

// attempt is the outcome of trying to join through one address.
type attempt struct {
	addr string
	err  error
	// diagnosis says why the attempt has failed. It is empty if that is unknown.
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
	for round := 0; ; round++ {
		news := g.nextNews()
		failedAttempts := g.join(g.ctx, append(slices.Clone(g.options.Join), g.nextRememberedAddrs(round)...))
		if g.ctx.Err() != nil {
			return
		}
		g.setSilent(failedAttempts)
		pause := joinPauseMax
		if len(g.Members()) > 0 {
			lastContact = time.Now()
			wasMember = true
			g.setLonely(nil)
		} else {
			if !wasMember {
				pause = backoff.Backoff{First: joinPauseMin, Max: joinPauseMax}.Delay(round + 1)
			}
			g.diagnose(failedAttempts)
			hasDiagnosis := slices.ContainsFunc(failedAttempts, func(a attempt) bool { return a.diagnosis != "" })
			if hasDiagnosis || time.Since(lastContact) > lonelyAfter {
				g.setLonely(failedAttempts)
			}
		}
		select {
		case <-time.After(pause):
		case <-news.Done():
		case <-g.ctx.Done():
			return
		}
	}
}

// nextRememberedAddrs returns the next few addresses from Options.Remembered. Successive rounds cycle through all of them.
func (g *Gossip) nextRememberedAddrs(round int) []string {
	if g.options.Remembered == nil {
		return nil
	}
	candidates := slices.DeleteFunc(g.options.Remembered(), func(addr string) bool { return slices.Contains(g.options.Join, addr) })
	if len(candidates) <= rememberedMax {
		return candidates
	}
	selected := make([]string, rememberedMax)
	for i := range selected {
		selected[i] = candidates[(round*rememberedMax+i)%len(candidates)]
	}
	return selected
}

// Meet immediately tries to join through each seed address whose node is not a member, and returns the addresses that
// do not answer. Afterwards, the method Members lists the nodes that have answered, and all nodes that they know.
func (g *Gossip) Meet(ctx context.Context) (silentAddrs []string) {
	for _, a := range g.join(ctx, g.options.Join) {
		silentAddrs = append(silentAddrs, a.addr)
	}
	return silentAddrs
}

// join tries each address whose node is not a member, and returns the failed attempts. It resolves host names on each
// attempt. A node that is choosing its cluster tries only its seeds.
func (g *Gossip) join(ctx context.Context, addrs []string) (failedAttempts []attempt) {
	if g.isChoosing() {
		return g.chooseAndJoin(ctx)
	}
	return tryEach(addrs, func(addr string) error { return g.joinOne(ctx, addr) })
}

// tryEach calls try for each address, up to joinsMax at a time, and returns the failed attempts.
func tryEach(addrs []string, try func(addr string) error) (failedAttempts []attempt) {
	attempts := make([]attempt, len(addrs))
	slots := make(chan struct{}, joinsMax)
	var tries sync.WaitGroup
	for i, addr := range addrs {
		slots <- struct{}{}
		tries.Go(func() {
			defer func() { <-slots }()
			attempts[i] = attempt{addr: addr, err: try(addr)}
		})
	}
	tries.Wait()
	return slices.DeleteFunc(attempts, func(a attempt) bool { return a.err == nil })
}

func joinErrors(failedAttempts []attempt) error {
	var errs []error
	for _, a := range failedAttempts {
		errs = append(errs, a.err)
	}
	return errors.Join(errs...)
}

// joinOne joins the nodes at an address that are not members yet. It fails if the name does
// not resolve, or if there are other nodes and none of them answers or is already a member.
func (g *Gossip) joinOne(ctx context.Context, addr string) error {
	if g.isJoined(addr) {
		return nil
	}
	targets, err := g.resolve(ctx, addr)
	if err != nil {
		return err
	}
	failures := tryEach(targets, func(gossipAddr string) error {
		if g.isMember(gossipAddr) {
			return nil
		}
		_, err := g.list.Join([]string{gossipAddr})
		return err
	})
	if len(failures) < len(targets) {
		return nil
	}
	return joinErrors(failures)
}

// resolve returns up to joinsMax gossip addresses of the other nodes at an address. A name may resolve to the addresses
// of many nodes, including this one.
func (g *Gossip) resolve(ctx context.Context, addr string) (gossipAddrs []string, err error) {
	lookup := g.options.lookup
	if lookup == nil {
		lookup = hosts.LookupPort
	}
	targets, err := lookup(ctx, addr)
	if err != nil {
		return nil, err
	}
	if len(targets) == 1 {
		g.mu.Lock()
		g.resolvedAddrs[addr] = targets[0].String()
		g.mu.Unlock()
	}
	for _, target := range targets[:min(len(targets), joinsMax)] {
		if gossipAddr := target.String(); gossipAddr != g.addr {
			gossipAddrs = append(gossipAddrs, gossipAddr)
		}
	}
	return gossipAddrs, nil
}

// nextNews returns a context that ends when the choice of a cluster may have become outdated.
func (g *Gossip) nextNews() context.Context {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.news.Err() != nil {
		g.news, g.announceNews = context.WithCancel(g.ctx)
	}
	return g.news
}

// isJoined reports whether the node that was last found at a seed address is still a member.
func (g *Gossip) isJoined(addr string) bool {
	g.mu.Lock()
	gossipAddr := g.resolvedAddrs[addr]
	g.mu.Unlock()
	return gossipAddr != "" && g.isMember(gossipAddr)
}

// isMember reports whether another member has this gossip address.
func (g *Gossip) isMember(gossipAddr string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.memberTable.hasAddr(gossipAddr)
}

// isExpectedHost reports whether host belongs to a member or a seed address.
func (g *Gossip) isExpectedHost(host string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	isOnHost := func(addr string) bool {
		addrHost, _, _ := net.SplitHostPort(addr)
		return addrHost == host
	}
	for _, m := range g.memberTable.list() {
		if isOnHost(m.GossipAddr) {
			return true
		}
	}
	for addr, gossipAddr := range g.resolvedAddrs {
		if isOnHost(addr) || isOnHost(gossipAddr) {
			return true
		}
	}
	return slices.ContainsFunc(g.options.Join, isOnHost)
}

// diagnose adds a diagnosis to each attempt: that of Options.Diagnose, or else that of diagnoseKey.
func (g *Gossip) diagnose(failedAttempts []attempt) {
	for i, a := range failedAttempts {
		failedAttempts[i].diagnosis = diagnoseKey(a.err)
	}
	if g.options.Diagnose == nil {
		return
	}
	ctx, cancel := context.WithTimeout(g.ctx, diagnoseTimeout)
	defer cancel()
	var diagnoses sync.WaitGroup
	for i := range failedAttempts[:min(len(failedAttempts), joinsMax)] {
		a := &failedAttempts[i]
		diagnoses.Go(func() { a.diagnosis = cmp.Or(g.options.Diagnose(ctx, a.addr), a.diagnosis) })
	}
	diagnoses.Wait()
}

// diagnoseKey explains a join that has failed because of the gossip key, and returns "" for any other error. It matches
// the text, because memberlist's errors have no type.
func diagnoseKey(err error) string {
	switch message := strings.ToLower(err.Error()); {
	case strings.Contains(message, "encryption is not configured"):
		return "it has a gossip key, and this node has none: " + sameKeyAdvice
	case strings.Contains(message, "no installed keys could decrypt"):
		return "it has a different gossip key: " + sameKeyAdvice
	case strings.Contains(message, "remote state is not encrypted"):
		return "it has no gossip key, or this is not its gossip port: check the port, and " + sameKeyAdvice
	}
	return ""
}

// setLonely records the failed attempts that Lonely reports. The argument is nil if there are other members. setLonely
// logs a warning when the node becomes isolated.
func (g *Gossip) setLonely(failedAttempts []attempt) {
	var descriptions []string
	for _, a := range failedAttempts {
		descriptions = append(descriptions, a.String())
	}
	g.mu.Lock()
	becameLonely := len(descriptions) > 0 && len(g.lonelyAddrs) == 0
	g.lonelyAddrs = descriptions
	g.mu.Unlock()
	if becameLonely {
		g.logger.Warn("no node answers at the gossip addresses to join: check the addresses, and that all nodes have the same gossip key", "addresses", descriptions,
			"error", strings.Join(strings.Fields(joinErrors(failedAttempts).Error()), " "))
	}
}

// setSilent records which of the addresses in Options.Join have not answered.
func (g *Gossip) setSilent(failedAttempts []attempt) {
	var addrs []string
	for _, a := range failedAttempts {
		if slices.Contains(g.options.Join, a.addr) {
			addrs = append(addrs, a.addr)
		}
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.silentAddrs = addrs
}

// Silent returns the seed addresses at which no node has answered. Unlike Lonely, it reports them from the start, and
// even if there are other members.
func (g *Gossip) Silent() []string {
	g.mu.Lock()
	silent := slices.Clone(g.silentAddrs)
	g.mu.Unlock()
	return slices.DeleteFunc(silent, func(addr string) bool { return g.isJoined(addr) || g.isMember(addr) })
}

// Lonely returns the seed and remembered addresses that an isolated node has last tried in vain, each with the reason if
// it is known. It returns nil if there are other members. It also returns nil during the first seconds of isolation,
// unless a reason is known.
func (g *Gossip) Lonely() []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.memberTable.list()) > 0 {
		return nil
	}
	return g.lonelyAddrs
}
