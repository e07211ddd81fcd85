package keyspace

import "github.com/flotilla-kv/flotilla/internal/protocol/limits"

// A program (a command, a transaction or a script) has two limits. Its work is the size of the values that it reads,
// writes and returns. Its allocated bytes are the additional memory that it needs, which matters because a small key or
// element takes much more memory than its length.
const (
	// allocatedBytesMax limits the allocated bytes, excluding the elements of collections. A short command can request
	// this much with a single large count or offset.
	allocatedBytesMax = 512 << 20
	// totalAllocatedBytesMax limits the allocated bytes including elements. One such program and its garbage fit in a
	// node with 2 GiB.
	totalAllocatedBytesMax = 1 << 30
	// keyBytes estimates the memory of a Key, including its name and its entry in the Space.
	keyBytes = 448
	// elementBytes estimates the memory of a tree element, including its entry in a command's result.
	elementBytes = 112
)

// missingKeyWorkBytes is the work, in bytes, that is charged for requesting a missing key.
const missingKeyWorkBytes = 4 << 10

// cost tracks the resources that the current program has used.
type cost struct {
	workBytes      int
	allocatedBytes int
	// elementCount counts the tree elements that were decoded or added, minus those that were removed.
	elementCount int
	// scriptBytes is the memory of the running script; see Holds.
	scriptBytes int
	// largestValueBytes is the size of the largest value handled; see Largest.
	largestValueBytes int
	// exceededLimits is true once the program has exceeded a limit; see TooMuch.
	exceededLimits bool
}

// Budget shares memory between spaces. A Space caches the keys on which programs run, one program at a time.
type Budget interface {
	// Grant returns the total number of bytes that the space may use. If that is less than neededBytes, its program
	// stops.
	Grant(neededBytes int) (grantedBytes int)
}

// allowance tracks the memory of all programs of a space against its budget.
type allowance struct {
	// budget is nil if memory is unlimited.
	budget       Budget
	grantedBytes int
	// finishedProgramsBytes is the memory that is still held from finished programs.
	finishedProgramsBytes int
	// isOutOfBudget is true once the budget has refused memory; see Short.
	isOutOfBudget bool
}

// Limit makes the space ask a budget for its memory.
func (s *Space) Limit(b Budget) { s.budget = b }

// Memory estimates how many bytes the space and its current program use.
func (s *Space) Memory() int {
	return s.finishedProgramsBytes + s.actualWorkBytes() + s.totalAllocatedBytes() + s.scriptBytes
}

// totalAllocatedBytes returns the program's allocated bytes, including the elements of collections.
func (s *Space) totalAllocatedBytes() int {
	return s.allocatedBytes + max(s.elementCount, 0)*elementBytes
}

func (s *Space) hasAllocatedTooMuch() bool {
	return s.allocatedBytes > allocatedBytesMax || s.totalAllocatedBytes() > totalAllocatedBytesMax
}

// Short reports whether the budget has refused memory. If so, the results of the current program and all later ones are
// invalid. They must run again in a new space when more memory is available.
func (s *Space) Short() bool {
	if neededBytes := s.Memory(); neededBytes > s.grantedBytes && s.budget != nil && !s.isOutOfBudget && !s.exceededLimits {
		s.grantedBytes = s.budget.Grant(neededBytes)
		s.isOutOfBudget = neededBytes > s.grantedBytes
	}
	return s.isOutOfBudget
}

// TooMuch reports whether the program has exceeded its limits, which makes its results invalid.
//
// It stays true until the program ends, even if a large value raises the limit afterwards. A command that has seen it
// true may have stopped halfway.
func (s *Space) TooMuch() bool {
	if !s.exceededLimits && !s.unlimited && (s.workBytes > s.workBytesMax() || s.hasAllocatedTooMuch()) {
		s.exceededLimits = true
	}
	return s.exceededLimits
}

// LiftLimits lets programs do any amount of work. Nodes must not call it: it is for tools that handle whole values.
func (s *Space) LiftLimits() { s.unlimited = true }

// Exhausted reports whether the program must stop reading keys, because it has exceeded its limits or the budget.
// Unlike TooMuch, it ignores the work that is charged for missing keys, so that one run can discover all of them.
func (s *Space) Exhausted() bool {
	if (s.actualWorkBytes() > s.workBytesMax() || s.hasAllocatedTooMuch()) && s.TooMuch() {
		return true
	}
	return s.Short()
}

// actualWorkBytes returns the work without the charge for missing keys.
func (s *Space) actualWorkBytes() int { return s.workBytes - missingKeyWorkBytes*len(s.missingKeys) }

// workBytesMax returns the work limit: 256 MiB plus eight times the size of the largest value. The extra room is needed
// because a value counts as work each time a command reads, stores or returns it.
func (s *Space) workBytesMax() int { return limits.RequestWorkBytesMax + 8*s.largestValueBytes }

// Handles records that the program handles a single value of the given size.
func (s *Space) Handles(bytes int) {
	s.largestValueBytes = max(s.largestValueBytes, min(bytes, limits.ElementBytesMax))
}

// Largest returns the size of the largest single value that the program has handled. The memory limits leave room for a
// few copies of it, so that every stored value can be read back.
func (s *Space) Largest() int { return s.largestValueBytes }

// Work charges the program for bytes other than the values that it reads and writes, such as arguments, or members that
// it visits repeatedly.
func (s *Space) Work(bytes int) { s.workBytes += bytes }

// MayBuild charges memory that a command is about to allocate. If it returns false, the command must not allocate it,
// and the program's results are invalid.
func (s *Space) MayBuild(bytes int) bool {
	s.allocatedBytes += bytes
	return !s.Stopped()
}

// Frees releases bytes that were charged by MayBuild, so that a script can repeat a command without reaching the limit.
func (s *Space) Frees(bytes int) { s.allocatedBytes -= bytes }

// Holds records the current memory of a script. Scripts have their own limit, so this counts only against the budget.
func (s *Space) Holds(bytes int) { s.scriptBytes = bytes }

// resetCost ends the accounting of a program. Its memory stays charged, because the space keeps the keys that the
// program has read.
func (s *Space) resetCost() {
	s.scriptBytes = 0
	s.finishedProgramsBytes = s.Memory()
	if s.exceededLimits && s.budget != nil {
		// The program never allocated the memory that was refused.
		s.finishedProgramsBytes = min(s.finishedProgramsBytes, s.grantedBytes)
	}
	s.cost = cost{}
}
