package keyspace

import "github.com/flotilla-kv/flotilla/internal/base/limits"

// A program has two limits. Work is the bytes of values that it reads, writes and replies. What it builds is the memory
// that it needs besides: a key or an element takes much more than its bytes if these are few.
const (
	builtMax     = 512 << 20 // without the elements of collections; a number in a short command can ask for it
	builtAllMax  = 1 << 30   // with them; one such program, and its garbage, fit into a node with 2 GiB
	keyBytes     = 448       // a Key, with its name and its place in the space
	elementBytes = 112       // an element of a tree, and its place in the list that a command makes of them
)

// missingWork is what it costs to ask for a key that is missing, compared with reading a byte.
const missingWork = 4 << 10

// cost is what the current program has cost.
type cost struct {
	work     int
	built    int
	elements int  // of trees, decoded or added, less those that were removed
	held     int  // see Holds
	largest  int  // see Largest
	tooMuch  bool // see TooMuch
}

// Budget shares memory between spaces.
type Budget interface {
	// Grant returns how many bytes the space may have in all. If that is less than it needs, its program ends.
	Grant(need int) (granted int)
}

// allowance is the memory of all programs of a space.
type allowance struct {
	budget  Budget // nil: there is always enough
	granted int
	earlier int  // of programs that have ended
	short   bool // see Short
}

// Limit makes the space ask a budget for its memory.
func (s *Space) Limit(b Budget) { s.budget = b }

// Memory estimates how many bytes the space and its program have.
func (s *Space) Memory() int { return s.earlier + s.realWork() + s.builtAll() + s.held }

// builtAll is what the program has built, with the elements of collections.
func (s *Space) builtAll() int { return s.built + max(s.elements, 0)*elementBytes }

func (s *Space) builtTooMuch() bool { return s.built > builtMax || s.builtAll() > builtAllMax }

// Short reports whether the budget has refused memory. No results of the current program count then, nor those of later
// ones. They must run again in another space, when there is more.
func (s *Space) Short() bool {
	if need := s.Memory(); need > s.granted && s.budget != nil && !s.short && !s.tooMuch {
		s.granted = s.budget.Grant(need)
		s.short = need > s.granted
	}
	return s.short
}

// TooMuch reports whether the program is beyond its limits. Its results do not count then.
//
// Once it is true, it stays so until the program ends, even if a large value raises the limit. Whoever has asked may
// have stopped half way.
func (s *Space) TooMuch() bool {
	s.tooMuch = s.tooMuch || !s.unlimited && (s.work > s.workMax() || s.builtTooMuch())
	return s.tooMuch
}

// LiftLimits lets programs do any amount of work. Nodes must not call it: it is for tools that handle whole values.
func (s *Space) LiftLimits() { s.unlimited = true }

// Exhausted reports whether the program must read no further keys. One that only lacks many goes on, so that it learns
// of all at once.
func (s *Space) Exhausted() bool {
	return (s.realWork() > s.workMax() || s.builtTooMuch()) && s.TooMuch() || s.Short()
}

// realWork is the work without that for keys that are missing.
func (s *Space) realWork() int { return s.work - missingWork*len(s.missing) }

// workMax is 256 MiB, and more for the largest value: it counts each time that a command takes, stores or replies it.
func (s *Space) workMax() int { return limits.RequestWorkBytesMax + 8*s.largest }

// Handles notes that the program handles a single value of a size.
func (s *Space) Handles(bytes int) { s.largest = max(s.largest, min(bytes, limits.ElementBytesMax)) }

// Largest is the size of the largest single value that the program has handled. Limits of its memory leave room for
// some copies of it, so that whatever was stored can be taken out again.
func (s *Space) Largest() int { return s.largest }

// Work counts bytes that a command handles besides values that it reads and writes, such as its arguments, or
// members that it visits again and again.
func (s *Space) Work(bytes int) { s.work += bytes }

// MayBuild counts memory that a command is about to allocate. If it returns false, the command must not do so, and its
// results do not count.
func (s *Space) MayBuild(bytes int) bool {
	s.built += bytes
	return !s.Stopped()
}

// Frees takes back bytes of MayBuild that the command no longer needs. So a script may repeat the command.
func (s *Space) Frees(bytes int) { s.built -= bytes }

// Holds says how much memory a script has now. That has a limit of its own, so it only counts for the budget.
func (s *Space) Holds(bytes int) { s.held = bytes }

// settle ends the accounts of a program. The space keeps the keys that it has read.
func (s *Space) settle() {
	s.held = 0
	if s.earlier = s.Memory(); s.tooMuch && s.budget != nil {
		s.earlier = min(s.earlier, s.granted) // it has not built what was refused
	}
	s.cost = cost{}
}
