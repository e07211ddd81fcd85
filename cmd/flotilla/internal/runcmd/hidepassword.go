package runcmd

import (
	"strings"
	"unsafe"
)

// HidePassword overwrites the value of --resp-password in the arguments, and returns an intact copy of them. The strings
// of os.Args are the memory that the list of processes shows. The arguments must not be constants, and nothing else may
// use them yet.
func HidePassword(args []string) (intact []string) {
	const flag = "--resp-password"
	for i, arg := range args {
		intact = append(intact, strings.Clone(arg))
		if value, ok := strings.CutPrefix(arg, flag+"="); ok {
			overwrite(value)
		} else if i > 0 && intact[i-1] == flag {
			overwrite(arg)
		}
	}
	return intact
}

func overwrite(text string) {
	bytes := unsafe.Slice(unsafe.StringData(text), len(text))
	for i := range bytes {
		bytes[i] = '*'
	}
}
