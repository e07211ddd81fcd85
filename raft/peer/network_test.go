package peer

import (
	"bytes"
	"encoding/gob"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"
)

// network carries the calls between peers, all of them encoded with gob, and
// applies the faults that a scenario asks for.
type network struct {
	// mu guards the fields below.
	mu  sync.Mutex
	rng *rand.Rand
	// peers has nil for a peer that is not running.
	peers []*Raft
	// incarnations counts the starts of each peer.
	incarnations []int
	blocked      [][]bool
	faults       netFaults
	// calls counts the calls sent to each peer.
	calls []int
	// bytes is the total size of all arguments and replies.
	bytes int
	// pendingCalls counts the calls that have not returned.
	pendingCalls int
}

// netFaults describes the faults on a connected network.
type netFaults struct {
	// lossy delays requests by up to 26 ms, and drops a tenth of the requests and of the replies.
	lossy bool
	// reordering delays two thirds of the replies by 0.2 to 2.2 s.
	reordering bool
	// late delays a tenth of the requests by 1 to 3 s.
	late bool
	// hanging makes a lost call block for up to 7 s, instead of up to 100 ms.
	hanging bool
}

// allFaults combines all network faults.
var allFaults = netFaults{lossy: true, reordering: true, late: true, hanging: true}

func newNetwork(n int, seed uint64) *network {
	net := &network{rng: rand.New(rand.NewPCG(seed, seed)), peers: make([]*Raft, n), incarnations: make([]int, n), calls: make([]int, n)}
	for range n {
		net.blocked = append(net.blocked, make([]bool, n))
	}
	return net
}

// wire connects one incarnation of a peer to another peer.
type wire struct {
	net         *network
	from, to    int
	incarnation int
}

// ends returns the connections of a newly started peer.
func (net *network) ends(from int) []ClientEnd {
	net.mu.Lock()
	defer net.mu.Unlock()
	net.incarnations[from]++
	var ends []ClientEnd
	for to := range net.peers {
		ends = append(ends, &wire{net, from, to, net.incarnations[from]})
	}
	return ends
}

// Call implements ClientEnd.
func (w *wire) Call(method string, args, reply any) bool {
	raw := encode(args)
	requestDelay, lost, hang := w.net.depart(w, len(raw))
	defer w.net.returned()
	time.Sleep(requestDelay)
	target := w.net.target(w)
	if lost || target == nil {
		time.Sleep(hang)
		return false
	}
	raw = dispatch(target, method, raw)
	replyDelay, lost, hang := w.net.returnTrip(w, target, len(raw))
	if lost {
		time.Sleep(hang)
		return false
	}
	time.Sleep(replyDelay)
	decode(raw, reply)
	return true
}

// dispatch decodes a call, runs its handler, and encodes the reply, as an RPC library would.
func dispatch(rf *Raft, method string, raw []byte) []byte {
	if method != "Raft.Deliver" {
		panic("no method " + method)
	}
	args, reply := new(DeliverArgs), new(DeliverReply)
	decode(raw, args)
	rf.Deliver(args, reply)
	return encode(reply)
}

// depart decides at random whether a request is delayed or lost. The result
// hang is how long the call blocks if it is lost.
func (net *network) depart(w *wire, size int) (delay time.Duration, lost bool, hang time.Duration) {
	net.mu.Lock()
	defer net.mu.Unlock()
	net.pendingCalls++
	net.calls[w.to]++
	net.bytes += size
	if net.faults.lossy {
		delay = net.randomDuration(26 * time.Millisecond)
		lost = net.rng.IntN(10) == 0
	}
	if net.faults.late && net.rng.IntN(10) == 0 {
		delay = time.Second + net.randomDuration(2*time.Second)
	}
	return delay, lost, net.hangTime()
}

func (net *network) returned() {
	net.mu.Lock()
	defer net.mu.Unlock()
	net.pendingCalls--
}

// isIdle reports whether no call is in progress.
func (net *network) isIdle() bool {
	net.mu.Lock()
	defer net.mu.Unlock()
	return net.pendingCalls == 0
}

// returnTrip decides at random whether a reply is delayed or lost. The reply is also lost if either peer has stopped or
// was disconnected in the meantime.
func (net *network) returnTrip(w *wire, target *Raft, size int) (delay time.Duration, lost bool, hang time.Duration) {
	net.mu.Lock()
	defer net.mu.Unlock()
	net.bytes += size
	isCut := net.peers[w.to] != target || net.incarnations[w.from] != w.incarnation || net.blocked[w.from][w.to]
	lost = isCut || (net.faults.lossy && net.rng.IntN(10) == 0)
	if net.faults.reordering && net.rng.IntN(3) > 0 {
		delay = 200*time.Millisecond + net.randomDuration(time.Duration(net.rng.IntN(2000)+1)*time.Millisecond)
	}
	return delay, lost, net.hangTime()
}

// target returns the peer that a request reaches, or nil.
func (net *network) target(w *wire) *Raft {
	net.mu.Lock()
	defer net.mu.Unlock()
	if net.blocked[w.from][w.to] || net.incarnations[w.from] != w.incarnation {
		return nil
	}
	return net.peers[w.to]
}

func (net *network) hangTime() time.Duration {
	if net.faults.hanging {
		return net.randomDuration(7 * time.Second)
	}
	return net.randomDuration(100 * time.Millisecond)
}

func (net *network) randomDuration(d time.Duration) time.Duration {
	return time.Duration(net.rng.Int64N(int64(d)))
}

func (net *network) setPeer(i int, rf *Raft) {
	net.mu.Lock()
	defer net.mu.Unlock()
	net.peers[i] = rf
}

func (net *network) setFaults(faults netFaults) {
	net.mu.Lock()
	defer net.mu.Unlock()
	net.faults = faults
}

// partition cuts all connections except those within each side. A peer that is in no side is isolated.
func (net *network) partition(sides ...[]int) {
	net.mu.Lock()
	defer net.mu.Unlock()
	for i := range net.blocked {
		for j := range net.blocked[i] {
			net.blocked[i][j] = true
		}
	}
	for _, side := range sides {
		for _, i := range side {
			for _, j := range side {
				net.blocked[i][j] = false
			}
		}
	}
}

// intn draws from the network's random source, for scenarios.
func (net *network) intn(n int) int {
	net.mu.Lock()
	defer net.mu.Unlock()
	return net.rng.IntN(n)
}

// traffic returns the number of calls that went to peer i, or to all peers if
// i is negative. The result bytes is the size of all calls and replies, whatever i is.
func (net *network) traffic(i int) (calls, bytes int) {
	net.mu.Lock()
	defer net.mu.Unlock()
	for to, n := range net.calls {
		if i < 0 || i == to {
			calls += n
		}
	}
	return calls, net.bytes
}

// encode encodes a message including its types, so that it can be decoded alone.
func encode(v any) []byte {
	var b bytes.Buffer
	if err := gob.NewEncoder(&b).Encode(v); err != nil {
		panic(fmt.Sprintf("%T cannot be encoded: %v", v, err))
	}
	return b.Bytes()
}

func decode(raw []byte, target any) {
	if err := gob.NewDecoder(bytes.NewReader(raw)).Decode(target); err != nil {
		panic(fmt.Sprintf("%T cannot be decoded: %v", target, err))
	}
}
