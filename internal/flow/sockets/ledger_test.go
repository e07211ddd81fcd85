package sockets

import (
	"testing"
	"time"
)

const (
	mib = 1 << 20
	far = 100 * time.Millisecond
)

func TestBaseSizesFitIntoTheLimit(t *testing.T) {
	for _, sockets := range []int{1, 170, 171, 400, 682} {
		l := ledger{limit: 64 * mib, sockets: sockets}
		if total := sockets*(l.base(receiving)+l.base(sending)) + l.lendable(); total > l.limit {
			t.Errorf("%d sockets may hold %d bytes, want at most %d", sockets, total, l.limit)
		}
	}
}

func TestADistantConnectionGetsItsWindowBesideANearCrowd(t *testing.T) {
	l, now := ledger{limit: 64 * mib, sockets: 401}, time.Unix(1, 0)
	crowd := make([]buffer, 400)
	var distant buffer
	step := func(withDistant bool) {
		now = now.Add(reviewPauseMin)
		for i := range crowd {
			l.borrow(&crowd[i], receiving, 8*mib, 50*time.Microsecond, now)
			l.review(&crowd[i], receiving, 0 /* held */, now)
		}
		if withDistant {
			l.borrow(&distant, receiving, 16*mib, far, now)
		}
		if l.lent > l.lendable() {
			t.Fatalf("%d bytes are lent, want at most %d", l.lent, l.lendable())
		}
	}
	step(false)
	if !l.isShort() {
		t.Fatalf("the crowd has borrowed only %d bytes", l.lent)
	}
	for range 5 {
		step(true)
	}
	if distant.extra < 12*mib {
		t.Errorf("the distant connection has %d bytes, want 12 MiB or more", distant.extra)
	}
}

func TestALoanEndsWhenOthersNeedItAndItsDataIsRead(t *testing.T) {
	l, now := ledger{limit: 64 * mib, sockets: 2}, time.Unix(1, 0)
	var idle, busy buffer
	l.borrow(&idle, receiving, 11*mib, far, now)
	now = now.Add(time.Hour)
	if l.review(&idle, receiving, 0 /* held */, now); idle.extra < 10*mib {
		t.Errorf("the buffer was shrunk to %d bytes, although nobody needs the memory", idle.extra)
	}
	l.borrow(&busy, receiving, 32*mib, far, now)
	if l.review(&idle, receiving, 10*mib, now); idle.extra != 0 || idle.loan != 10*mib-l.base(receiving) {
		t.Errorf("a buffer that holds 10 MiB: got %+v, want it shrunk, with a loan for what it holds", idle)
	}
	l.review(&idle, receiving, 0 /* held */, now)
	l.settle(&busy)
	if l.lent != 0 || l.weights != 0 {
		t.Errorf("in the end: got %+v, want nothing lent", l)
	}
}
