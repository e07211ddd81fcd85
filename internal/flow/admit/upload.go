package admit

import (
	"context"
	"time"
)

// These divisors give the shares of the node's memory for requests that are still arriving: 16 means a sixteenth. A lane is
// a pool of memory, with its own queue, for requests of similar length; see Upload.
const (
	// commonShare is for uploads that do not know yet whether they can finish.
	commonShare = 16

	smallLaneShare  = 64
	mediumLaneShare = 32
	largeLaneShare  = 8

	// smallUploadBytes is the longest request in the lane for small ones.
	smallUploadBytes = 256 << 10
	// mediumUploadShare gives the longest request in the lane for medium ones.
	mediumUploadShare = 128
)

// uploads is the memory of all requests that have begun to arrive, and have no reservation yet.
type uploads struct {
	// commonBytes is the memory of the uploads that are in no lane.
	commonBytes int
	// awaitedBytes may still arrive, so the heap does not show them yet.
	awaitedBytes int
	lanes        [laneCount]lane
}

// laneIndex selects a lane. Requests of very different lengths use different lanes, so that none waits for a much
// longer one.
type laneIndex int

const (
	smallLane laneIndex = iota
	mediumLane
	largeLane
	// lastLane holds one upload of any length, which has outgrown its estimate in the large lane.
	lastLane
	laneCount
)

// lane admits uploads with their whole lengths.
type lane struct {
	index   laneIndex
	window  WriteWindow
	members map[*Upload]struct{}
}

func (s *uploads) waiters() (n int) {
	for i := range s.lanes {
		n += s.lanes[i].window.queue.length
	}
	return n
}

// resize sets the sizes of the lanes.
func (s *uploads) resize(b Budget) {
	for i, bytes := range [laneCount]int{b.Share(smallLaneShare), b.Share(mediumLaneShare), b.Share(largeLaneShare), 1} {
		l := &s.lanes[i]
		l.index = laneIndex(i)
		l.window.sizeBytes = max(bytes, 1)
		l.window.grant()
	}
}

// bytesFor returns how much of the lane a request takes. A huge one leaves a quarter of the large lane to others.
func (l *lane) bytesFor(length int) int {
	switch l.index {
	case largeLane:
		return min(length, l.window.sizeBytes/4*3)
	case lastLane:
		return l.window.sizeBytes
	}
	return length
}

// Upload is the memory of a large request (above AllowanceMax) while it arrives on a connection, its owner. It covers only
// the request's own bytes, and grows step by step. So a slow client takes no more than it has sent, and its next step. When
// the request is complete, the caller calls Finish, waits for a reservation (the memory to run the request), and then calls
// End.
//
// Partial requests could fill the memory so that none of them can finish. Therefore they share only a small common
// part of it. An upload that finds no room there waits in a lane for its whole length. It never waits for another
// upload after that, unless it outgrows an estimated length. Then it waits only for a later lane, which cannot deadlock.
//
// The methods accept a nil receiver. Only End may be called while Extend runs.
type Upload struct {
	owner *Owner

	// The gate's lock guards the following fields.

	// bytes may be in memory. awaitedBytes is the part of it that the last step has added.
	bytes, awaitedBytes int
	// commonBytes is the upload's part of uploads.commonBytes.
	commonBytes int
	// lane is nil unless the upload has entered one. laneBytes is what it takes there.
	lane      *lane
	laneBytes int
	// pendingBytes is the upload's part of the owner's pending bytes.
	pendingBytes int
	ended        bool
}

// BeginUpload returns an upload without memory. The caller must end it, even if the connection closes.
func (o *Owner) BeginUpload() *Upload {
	if o == nil {
		return nil
	}
	return &Upload{owner: o}
}

// TryExtend is like Extend, but does not wait.
func (u *Upload) TryExtend(bytes, length int) bool {
	if u == nil {
		return true
	}
	g := u.owner.gate
	g.mu.Lock()
	defer g.mu.Unlock()
	if bytes <= u.bytes {
		return true
	}
	u.await(0)
	if fits, isSmall := u.owner.fits(bytes - u.bytes); !fits || isSmall || !u.findPlace(bytes, length) {
		return false
	}
	u.grow(bytes)
	return true
}

// Extend waits until the given number of bytes of the request may be in memory. length is the length of the whole
// request, or an estimate of it. The caller must hold no reservation. The error is that of Take. The wait ends
// with ctx, but not with the connection, because a write must run even if its client has not waited for the reply.
func (u *Upload) Extend(ctx context.Context, bytes, length int) error {
	if u.TryExtend(bytes, length) {
		return nil
	}
	g := u.owner.gate
	g.mu.Lock()
	u.setPending(0) // The client is not to blame for this wait.
	hasPlace, stepBytes := u.findPlace(bytes, length), bytes-u.bytes
	g.mu.Unlock()
	if !hasPlace {
		if err := u.waitForLane(ctx, max(bytes, length)); err != nil {
			return err
		}
	}
	var step *Reservation
	err := u.waitEvenIfGone(ctx, func(o *Owner) (err error) {
		// A step always queues, because a series of steps must not use up the reserve for small requests.
		step, err = o.take(ctx, stepBytes, func(int) *Reservation { return nil })
		return err
	})
	if err != nil {
		return err
	}
	defer step.End()
	g.mu.Lock()
	defer g.mu.Unlock()
	u.grow(bytes)
	return nil
}

// waitEvenIfGone runs a wait for the upload's owner, and again for the anonymous one if the connection closes.
func (u *Upload) waitEvenIfGone(ctx context.Context, wait func(*Owner) error) error {
	err := wait(u.owner)
	if err != nil && ctx.Err() == nil && u.owner.Gone() {
		return wait(u.owner.gate.Anonymous())
	}
	return err
}

// findPlace finds room for bytes in the common part or in a lane, without waiting.
func (u *Upload) findPlace(bytes, length int) bool {
	g := u.owner.gate
	length = max(bytes, length)
	if u.ended || u.staysInLane(length) {
		return true
	}
	// An upload takes at most as much as it leaves free, so that shorter ones still find room.
	if freeAfter := g.Share(commonShare) - g.uploads.commonBytes + u.commonBytes - bytes; bytes <= freeAfter {
		u.leavePlace()
		u.commonBytes = bytes
		g.uploads.commonBytes += bytes
		return true
	}
	l := u.nextLane(length)
	laneBytes := l.bytesFor(length)
	if l.window.queue.length > 0 || !l.window.hasRoom(laneBytes) {
		return false
	}
	l.window.usedBytes += laneBytes
	u.joinLane(l, laneBytes)
	return true
}

// staysInLane reports whether the upload's lane covers the given length. It takes more of the lane if that is free.
func (u *Upload) staysInLane(length int) bool {
	l := u.lane
	if l == nil {
		return false
	}
	extraBytes := max(l.bytesFor(length)-u.laneBytes, 0)
	if extraBytes > 0 && l.window.usedBytes+extraBytes > l.window.sizeBytes {
		return false
	}
	l.window.usedBytes += extraBytes
	u.laneBytes += extraBytes
	return true
}

// nextLane returns the lane that the upload must enter for the given length.
func (u *Upload) nextLane(length int) *lane {
	g, index := u.owner.gate, largeLane
	switch {
	case length <= smallUploadBytes:
		index = smallLane
	case length <= g.Share(mediumUploadShare):
		index = mediumLane
	}
	if u.lane != nil {
		index = min(max(index, u.lane.index+1), lastLane)
	}
	return &g.uploads.lanes[index]
}

func (u *Upload) waitForLane(ctx context.Context, length int) error {
	g := u.owner.gate
	g.mu.Lock()
	l := u.nextLane(length)
	laneBytes := l.bytesFor(length)
	g.mu.Unlock()
	err := u.waitEvenIfGone(ctx, func(o *Owner) error {
		_, err := o.enter(ctx, &l.window, laneBytes, g.startWatching) // leavePlace leaves the window.
		return err
	})
	if err != nil {
		return err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	u.joinLane(l, laneBytes)
	if u.ended {
		u.leavePlace()
	}
	return nil
}

// joinLane moves the upload to a lane whose window already counts laneBytes for it.
func (u *Upload) joinLane(l *lane, laneBytes int) {
	u.leavePlace()
	u.lane = l
	u.laneBytes = laneBytes
	if l.members == nil {
		l.members = make(map[*Upload]struct{})
	}
	l.members[u] = struct{}{}
}

func (u *Upload) leavePlace() {
	u.owner.gate.uploads.commonBytes -= u.commonBytes
	u.commonBytes = 0
	if l := u.lane; l != nil {
		u.lane = nil
		delete(l.members, u)
		l.window.usedBytes -= u.laneBytes
		l.window.grant()
	}
}

func (u *Upload) grow(bytes int) {
	if u.ended {
		return
	}
	u.await(bytes - u.bytes)
	u.bytes = bytes
	u.setPending(bytes + AllowanceMax) // Add an allowance, because the gate ignores that much.
}

func (u *Upload) await(bytes int) {
	u.owner.gate.uploads.awaitedBytes += bytes - u.awaitedBytes
	u.awaitedBytes = bytes
}

func (u *Upload) setPending(bytes int) {
	u.owner.AddPending(bytes - u.pendingBytes)
	u.pendingBytes = bytes
}

// Finish records that the request has arrived. It returns the bytes that the upload covers. The heap shows them, so
// the reservation for the request can be smaller by as much.
func (u *Upload) Finish() (bytes int) {
	if u == nil {
		return 0
	}
	g := u.owner.gate
	g.mu.Lock()
	defer g.mu.Unlock()
	u.await(0)
	u.setPending(0)
	g.grantMemory()
	return u.bytes
}

// End makes room for other uploads. Further calls do nothing.
func (u *Upload) End() {
	if u == nil {
		return
	}
	g := u.owner.gate
	g.mu.Lock()
	defer g.mu.Unlock()
	u.ended = true
	u.await(0)
	u.setPending(0)
	u.leavePlace()
	g.grantMemory()
}

// pickStalledUploads returns the stalled connections that are in a lane for which others wait.
func (g *Gate) pickStalledUploads(holders map[*Owner]progress) (stalled []*Owner) {
	for i := range g.uploads.lanes {
		l := &g.uploads.lanes[i]
		if l.window.queue.length == 0 {
			continue
		}
		for u := range l.members {
			if last, holds := holders[u.owner]; holds && time.Since(last.at) >= StallTime {
				delete(holders, u.owner)
				stalled = append(stalled, u.owner)
			}
		}
	}
	return stalled
}
