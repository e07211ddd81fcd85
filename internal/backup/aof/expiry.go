package aof

import (
	"math"
	"slices"
	"strconv"
	"strings"
)

// Expiry returns the time at which the command makes a key or a field expire, in unix ms, or 0 if the command has no
// such time. If the command gives a duration instead, isRelative is true. Servers log absolute times, except for
// RESTORE before Redis 7.0.
func (c *Command) Expiry() (expiry int64, isRelative bool) {
	if len(c.Args) < 3 {
		return 0, false
	}
	switch strings.ToLower(string(c.Args[0])) {
	case "expire", "pexpire", "hexpire", "hpexpire", "setex", "psetex":
		return 0, true
	case "expireat", "hexpireat":
		return millis(c.Args[2], 1000), false
	case "pexpireat", "hpexpireat":
		return millis(c.Args[2], 1), false
	case "set":
		return expiryOption(c.Args[3:], 0 /* argsPerField */)
	case "getex", "hgetex":
		return expiryOption(c.Args[2:], 1 /* argsPerField */)
	case "hsetex":
		return expiryOption(c.Args[2:], 2 /* argsPerField */)
	case "msetex":
		return expiryOption(afterList(c.Args[1:], 2 /* argsPerItem */), 0 /* argsPerField */)
	case "restore":
		if string(c.Args[2]) == "0" {
			return 0, false
		}
		if slices.ContainsFunc(c.Args[3:], func(arg []byte) bool { return isWord(arg, "absttl") }) {
			return millis(c.Args[2], 1), false
		}
		return 0, true
	}
	return 0, false
}

// expiryOption finds the expiry among options. Each field after the word FIELDS takes argsPerField arguments.
func expiryOption(options [][]byte, argsPerField int) (expiry int64, isRelative bool) {
	for len(options) >= 2 {
		word := strings.ToLower(string(options[0]))
		options = options[1:]
		switch word {
		case "ex", "px":
			return 0, true
		case "exat":
			return millis(options[0], 1000), false
		case "pxat":
			return millis(options[0], 1), false
		case "ifeq", "ifne", "ifdeq", "ifdne":
			options = options[1:]
		case "fields":
			options = afterList(options, argsPerField)
		}
	}
	return 0, false
}

// afterList returns the arguments that follow a list. The list is a count and that many items, each of argsPerItem
// arguments.
func afterList(args [][]byte, argsPerItem int) [][]byte {
	n, _ := strconv.ParseUint(string(args[0]), 10, 24)
	return args[min(len(args), 1+int(n)*argsPerItem):]
}

// millis converts a Unix time to milliseconds. unitMillis is 1000 if the text is in seconds, and 1 if it is already in
// milliseconds. It returns 0 unless the text is a positive number.
func millis(text []byte, unitMillis int64) int64 {
	n, _ := strconv.ParseInt(string(text), 10, 64)
	return max(0, min(n, math.MaxInt64/unitMillis)) * unitMillis
}
