package main

// reader reads the lowest and the highest key of the first transaction. It fetches both, and then checks both.
//
// A replica that lags has a state that its leader had earlier. So a stale fetch is modelled as a fetch before the read
// begins. The read then begins as late as it can, with its first check.
type reader struct {
	// seen has a bit for each pair of values that has existed since the read began.
	seen uint16
	// done has a bit for each fetch, and one for each check.
	done uint8
	// saw has the versions that were fetched.
	saw [2]uint8
}

const (
	bothFetched = 0b0011
	bothChecked = 0b1111
)

// value is what a client sees. The reader's first key is absent at first, and the second transaction deletes it.
func value(i int, version uint8) uint8 {
	if i == 0 && version == 2 {
		return 0
	}
	return version
}

// look notes the pair that exists now, if a read is in progress.
func (m *model) look(s *state) {
	hasBegun := s.reader.done > bothFetched || (s.reader.done != 0 && !m.fetchesStale)
	if hasBegun && s.reader.done != bothChecked {
		m.notePair(s)
	}
}

// notePair adds the pair that exists now. It drops those that the reader cannot return, which saves states.
func (m *model) notePair(s *state) {
	r := &s.reader
	r.seen |= 1 << (value(0, s.truth[m.lowest()])*4 + value(1, s.truth[m.home(0)]))
	for pair := range uint8(16) {
		if (r.done&1 != 0 && pair/4 != value(0, r.saw[0])) || (r.done&2 != 0 && pair%4 != value(1, r.saw[1])) {
			r.seen &^= 1 << pair
		}
	}
}

func (m *model) read(s *state, emit func(*state, step)) {
	for i, k := range [2]int{m.lowest(), m.home(0)} {
		done := s.reader.done
		isReadable := !s.locked(k) || m.broken == readsWait
		switch {
		case done&(1<<i) == 0 && (isReadable || m.fetchesStale):
			next := *s
			next.reader.done |= 1 << i
			next.reader.saw[i] = s.stored[k]
			m.look(&next)
			emit(&next, step{byClient, "reader: fetches the state that @ has now", 0, 0, k})
		case done&bothFetched != bothFetched || done&(4<<i) != 0:
		case m.broken == readAgain:
			emit(m.checked(*s, i, s.reader.saw[i]), step{byClient, "reader: skips the check of @", 0, 0, k})
		case int(s.left.shard) == k+1:
			emit(m.checked(*s, i, s.left.version), step{byClient, "reader: checks @ at its former group", 0, 0, k})
		case isReadable:
			emit(m.checked(*s, i, s.stored[k]), step{byClient, "reader: checks @", 0, 0, k})
		}
	}
}

// checked returns the state after a check of the reader's key i has found a version.
func (m *model) checked(s state, i int, version uint8) *state {
	r := &s.reader
	staysAbsent := value(i, r.saw[i]) == 0 && value(i, version) == 0
	if r.saw[i] != version && (!staysAbsent || m.broken != countAbsent) {
		*r = reader{} // The read starts again.
		return &s
	}
	m.notePair(&s)
	r.done |= 4 << i
	if r.done == bothChecked {
		if r.seen == 0 {
			s.bad = together
		}
		*r = reader{done: bothChecked}
	}
	return &s
}
