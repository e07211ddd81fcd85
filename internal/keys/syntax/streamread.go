package syntax

import "time"

// StreamRead is a call of XREAD or XREADGROUP.
type StreamRead struct {
	Block   bool
	Timeout time.Duration
	// Count limits the entries per stream. 0 means unlimited.
	Count           int64
	Group, Consumer []byte
	NoAck           bool
	// firstKeyIndex is the position of the first key, and StreamCount is the number of keys. The IDs follow the keys.
	firstKeyIndex, StreamCount int
}

// ParseStreamRead parses the arguments of XREAD or XREADGROUP.
func ParseStreamRead(args [][]byte) (o StreamRead, errorReply string) {
	isGroupRead := len(args[0]) == len("xreadgroup")
	for i := 1; i < len(args) && o.firstKeyIndex == 0; i++ {
		argsLeft := len(args) - i - 1
		switch word := args[i]; {
		case IsWord(word, "block") && argsLeft >= 1:
			i++
			o.Block = true
			o.Timeout, errorReply = parseMillisTimeout(args[i])
			if errorReply != "" {
				return o, errorReply
			}
		case IsWord(word, "count") && argsLeft >= 1:
			i++
			n, ok := ParseInt(args[i])
			if !ok {
				return o, ErrNotInteger
			}
			o.Count = max(n, 0)
		case IsWord(word, "streams") && argsLeft >= 1:
			if argsLeft%2 != 0 {
				return o, "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified."
			}
			o.firstKeyIndex = i + 1
			o.StreamCount = argsLeft / 2
		case IsWord(word, "group") && argsLeft >= 2:
			if !isGroupRead {
				return o, "ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead."
			}
			o.Group = args[i+1]
			o.Consumer = args[i+2]
			i += 2
		case IsWord(word, "noack"):
			if !isGroupRead {
				return o, "ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead."
			}
			o.NoAck = true
		default:
			return o, ErrSyntax
		}
	}
	switch {
	case o.firstKeyIndex == 0:
		return o, ErrSyntax
	case isGroupRead && o.Group == nil:
		return o, "ERR Missing GROUP option for XREADGROUP"
	}
	return o, ""
}

// Keys returns the positions of the keys.
func (o *StreamRead) Keys() []int {
	positions := make([]int, o.StreamCount)
	for i := range positions {
		positions[i] = o.firstKeyIndex + i
	}
	return positions
}
