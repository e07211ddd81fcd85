// Package glob implements the glob patterns of Redis, as used by KEYS, SCAN and PSUBSCRIBE.
package glob

import "bytes"

// Match reports whether s matches pattern. Patterns support *, ?, the classes [...] and [^...] with ranges, and \ to
// escape a byte. Match backtracks only to the last *, so it takes O(len(pattern)*len(s)) time.
func Match(pattern, s []byte) bool {
	p, i := 0, 0
	// lastStar is the position of the last * seen in pattern. The text that it matches ends at s[starMatchEnd].
	lastStar, starMatchEnd := -1, 0
	for i < len(s) {
		if p < len(pattern) && pattern[p] == '*' {
			lastStar, starMatchEnd = p, i
			p++
			continue
		}
		if p < len(pattern) {
			if next, ok := matchOne(pattern, p, s[i]); ok {
				p = next
				i++
				continue
			}
		}
		if lastStar < 0 {
			return false
		}
		starMatchEnd++
		p, i = lastStar+1, starMatchEnd
	}
	return len(bytes.Trim(pattern[p:], "*")) == 0
}

// matchOne matches one byte with the element of the pattern at p. next is the position of the
// next element.
func matchOne(pattern []byte, p int, c byte) (next int, ok bool) {
	switch pattern[p] {
	case '?':
		return p + 1, true
	case '[':
		return matchClass(pattern, p+1, c)
	case '\\':
		if p+1 < len(pattern) {
			p++
		}
	}
	return p + 1, pattern[p] == c
}

// matchClass matches a byte against the class that begins at p. An unterminated class extends to the end of the
// pattern.
func matchClass(pattern []byte, p int, c byte) (next int, ok bool) {
	negated := p < len(pattern) && pattern[p] == '^'
	if negated {
		p++
	}
	found := false
	for ; p < len(pattern) && pattern[p] != ']'; p++ {
		switch {
		case pattern[p] == '\\' && p+1 < len(pattern):
			p++
			found = found || pattern[p] == c
		case p+2 < len(pattern) && pattern[p+1] == '-':
			low, high := min(pattern[p], pattern[p+2]), max(pattern[p], pattern[p+2])
			if low <= c && c <= high {
				found = true
			}
			p += 2
		default:
			found = found || pattern[p] == c
		}
	}
	return min(p+1, len(pattern)), found != negated
}

// Prefix is the literal prefix of all strings that match a pattern.
func Prefix(pattern []byte) []byte {
	if end := bytes.IndexAny(pattern, `*?[\`); end >= 0 {
		return pattern[:end]
	}
	return pattern
}
