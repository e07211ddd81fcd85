package syntax

import "math"

// MultiPop is a call of LMPOP or ZMPOP: numkeys key [key ...] side [COUNT count].
type MultiPop struct {
	// Keys holds the positions of the keys.
	Keys []int
	// FromEnd is true if the side is RIGHT or MAX.
	FromEnd bool
	Count   int
}

// ParseMultiPop parses the arguments starting at numkeys, which is args[i]. firstSide and lastSide are the keywords for
// the two sides, such as "left" and "right".
func ParseMultiPop(args [][]byte, i int, firstSide, lastSide string) (p MultiPop, errorReply string) {
	n, ok := ParseInt(args[i])
	if !ok || n <= 0 {
		return p, "ERR numkeys should be greater than 0"
	}
	if n >= int64(len(args)-i-1) {
		return p, ErrSyntax
	}
	for range n {
		i++
		p.Keys = append(p.Keys, i)
	}
	i++
	p.FromEnd = IsWord(args[i], lastSide)
	if !p.FromEnd && !IsWord(args[i], firstSide) {
		return p, ErrSyntax
	}
	p.Count = 1
	switch rest := args[i+1:]; {
	case len(rest) == 0:
		return p, ""
	case len(rest) == 1 || !IsWord(rest[0], "count"):
		return p, ErrSyntax
	default:
		count, ok := ParseInt(rest[1])
		if !ok || count <= 0 {
			return p, "ERR count should be greater than 0"
		}
		if len(rest) > 2 {
			return p, ErrSyntax
		}
		p.Count = int(min(count, math.MaxInt))
		return p, ""
	}
}
