package client

import (
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// traffic counts what has arrived on a connection for watches, so that a silenceTimer can tell a slow node from a dead one.
type traffic struct {
	bytes, messages atomic.Int64
	inflow          inflow
}

// newTraffic returns new counters. If onReceiving is not nil, it is called periodically while a large message arrives.
func newTraffic(onReceiving func()) *traffic {
	return &traffic{inflow: inflow{onReceiving: onReceiving, callback: func([]*flotillav1.Response, error) {}}}
}

func (t *traffic) count(bytes int) {
	t.bytes.Add(int64(bytes))
	t.inflow.count(bytes)
}

func (t *traffic) countMessage() {
	t.messages.Add(1)
	t.inflow.deliver(nil, nil)
}

// silenceTimer cancels a stream whose next message does not arrive within one period of length watchSilence. A large
// message can take longer on a slow link. So the timer restarts while the connection receives large messages, for up to
// transferFactor periods.
type silenceTimer struct {
	traffic   *traffic
	onSilence func()

	// mu guards the fields below.
	mu    sync.Mutex
	timer *time.Timer
	// periodsLeft is 0 while the timer is stopped.
	periodsLeft int
	// bytes and messages are the traffic at the beginning of the period.
	bytes, messages int64
}

// newSilenceTimer returns a running timer for a stream of the connection.
func (c *watchConn) newSilenceTimer(onSilence func()) *silenceTimer {
	s := &silenceTimer{traffic: c.traffic, onSilence: onSilence}
	s.start()
	return s
}

// start begins the wait for a message.
func (s *silenceTimer) start() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.periodsLeft = transferFactor
	s.beginPeriod()
}

// stop ends the wait. It also counts a message in the connection's traffic, because streams call it after each one.
func (s *silenceTimer) stop() {
	s.traffic.countMessage()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.periodsLeft = 0
	s.timer.Stop()
}

func (s *silenceTimer) beginPeriod() {
	s.bytes = s.traffic.bytes.Load()
	s.messages = s.traffic.messages.Load()
	if s.timer != nil {
		s.timer.Reset(watchSilence)
		return
	}
	s.timer = time.AfterFunc(watchSilence, func() {
		if s.endPeriod() {
			s.onSilence()
		}
	})
}

// endPeriod reports whether the stream has timed out. It begins another period instead if periods are left, and the
// connection has received at least inflowBytes per message in this one.
func (s *silenceTimer) endPeriod() (silent bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.periodsLeft == 0 {
		return false
	}
	s.periodsLeft--
	bytes := s.traffic.bytes.Load() - s.bytes
	messages := s.traffic.messages.Load() - s.messages
	if s.periodsLeft == 0 || bytes/(messages+1) < inflowBytes {
		return true
	}
	s.beginPeriod()
	return false
}
