package top

import (
	"cmp"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/cost"
)

// Order is the metric by which clients are ranked.
type Order string

// These are the supported orders.
const (
	ByCPU      Order = "cpu"
	ByBytes    Order = "bytes"
	ByRequests Order = "requests"
	ByWaiting  Order = "waiting"
	ByMemory   Order = "memory"
)

// Orders lists all orders.
func Orders() []Order { return []Order{ByCPU, ByBytes, ByRequests, ByWaiting, ByMemory} }

// Cost returns the processor time of a client's requests in microseconds.
func Cost(u *flotillav1.ClientUsage) uint64 {
	return cost.Micros(uint64(u.GetRequests()), uint64(u.GetReceivedBytes()+u.GetSentBytes()), uint64(u.GetTimedUs()))
}

// compare sorts the client with the higher value first.
func (o Order) compare(a, b *flotillav1.ClientUsage) int {
	switch o {
	case ByCPU:
		return cmp.Compare(Cost(b), Cost(a))
	case ByRequests:
		return cmp.Compare(b.Requests, a.Requests)
	case ByWaiting:
		return cmp.Or(cmp.Compare(b.Waiting, a.Waiting), cmp.Compare(b.WaitedUs, a.WaitedUs), cmp.Compare(b.Refusals, a.Refusals))
	case ByMemory:
		return cmp.Compare(b.HeldBytes, a.HeldBytes)
	}
	return cmp.Compare(b.ReceivedBytes+b.SentBytes, a.ReceivedBytes+a.SentBytes)
}

// Top sorts usages in place, and returns the top n.
func (o Order) Top(usages []*flotillav1.ClientUsage, n int) []*flotillav1.ClientUsage {
	slices.SortFunc(usages, func(a, b *flotillav1.ClientUsage) int {
		return cmp.Or(o.compare(a, b), ByBytes.compare(a, b), ByMemory.compare(a, b),
			cmp.Compare(a.User, b.User), cmp.Compare(a.Host, b.Host), cmp.Compare(a.Port, b.Port), cmp.Compare(a.Name, b.Name), cmp.Compare(a.Login, b.Login))
	})
	return usages[:min(n, len(usages))]
}

// topOfEachOrder reorders usages, and returns a prefix that includes the top n by every order. Each order adds at most
// n usages to it.
func topOfEachOrder(usages []*flotillav1.ClientUsage, n int) []*flotillav1.ClientUsage {
	keptCount := 0
	for _, order := range Orders() {
		keptCount += len(order.Top(usages[keptCount:], n))
	}
	return usages[:keptCount]
}

type identity struct{ user, port, host, name, login string }

// Sum adds up the usages that have the same user, port, host, name and login.
func Sum(usages []*flotillav1.ClientUsage) []*flotillav1.ClientUsage {
	return sumBy(usages, func(u *flotillav1.ClientUsage) identity { return identity{u.User, u.Port, u.Host, u.Name, u.Login} })
}

func sumBy(usages []*flotillav1.ClientUsage, identify func(*flotillav1.ClientUsage) identity) (sums []*flotillav1.ClientUsage) {
	index := make(map[identity]*flotillav1.ClientUsage)
	for _, u := range usages {
		id := identify(u)
		if index[id] == nil {
			index[id] = &flotillav1.ClientUsage{User: id.user, Port: id.port, Host: id.host, Name: id.name, Login: id.login}
			sums = append(sums, index[id])
		}
		add(index[id], u)
	}
	return sums
}

func add(sum, u *flotillav1.ClientUsage) {
	sum.Requests += u.Requests
	sum.Refusals += u.Refusals
	sum.ReceivedBytes += u.ReceivedBytes
	sum.SentBytes += u.SentBytes
	sum.WaitedUs += u.WaitedUs
	sum.TimedUs += u.TimedUs
	sum.Connections += u.Connections
	sum.Waiting += u.Waiting
	sum.HeldBytes += u.HeldBytes
}
