package userlimit

// sweep is a command that arrives as one request for each shard, such as a Go client's Clear.
type sweep struct {
	id       uint64
	requests int
}

// ContinuesSweep reports whether a request belongs to the same command as the last one for which it was called. Such a
// request counts as no command, but still waits for those before it. A command has at most requestsMax requests.
func (s *Seat) ContinuesSweep(id uint64, requestsMax int) bool {
	t := &s.user.turns
	t.mu.Lock()
	defer t.mu.Unlock()
	if last := &s.lastSweep; last.id == id && last.requests > 0 && last.requests < requestsMax {
		last.requests++
		return true
	}
	s.lastSweep = sweep{id: id, requests: 1}
	return false
}
