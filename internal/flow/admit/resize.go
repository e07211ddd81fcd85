package admit

import "sync"

// followers are the functions that adapt caches and queues to a gate's budget.
type followers struct {
	// mu guards list, and is held while its functions run.
	mu   sync.Mutex
	list []func(Budget)
}

// Budget returns the present budget.
func (g *Gate) Budget() Budget { return *g.budget.Load() }

// SetBudget changes the budget. Reservations and standing memory that exceed a smaller one stay valid, and later work
// waits until they have ended.
func (g *Gate) SetBudget(b Budget) {
	g.followers.mu.Lock()
	defer g.followers.mu.Unlock()
	g.mu.Lock()
	g.budget.Store(&b)
	g.updateAllowance()
	g.uploads.resize(b)
	g.grantMemory()
	g.mu.Unlock()
	for _, follow := range g.followers.list {
		follow(b)
	}
}

// FollowBudget calls a function with the budget, at once and after each change, but never concurrently.
func (g *Gate) FollowBudget(follow func(Budget)) {
	if g == nil {
		follow(Budget{Bytes: bytesWithoutGate})
		return
	}
	g.followers.mu.Lock()
	defer g.followers.mu.Unlock()
	g.followers.list = append(g.followers.list, follow)
	follow(g.Budget())
}

// FollowShare is like FollowBudget for the result of Share.
func (g *Gate) FollowShare(divisor int, resize func(bytes int)) {
	g.FollowBudget(func(b Budget) { resize(b.Share(divisor)) })
}
