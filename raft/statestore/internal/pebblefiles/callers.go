package pebblefiles

import (
	"runtime"
	"strings"
)

// function identifies a function of Pebble.
type function int

const (
	exciseReadsLeft function = iota
	exciseReadsRight
	compaction
	tableStats
	blobRewrite
	lastWrite
	functionCount
)

// functionNames has the name of each function within its package.
var functionNames = [functionCount]string{
	exciseReadsLeft:  "determineLeftTableBounds",
	exciseReadsRight: "determineRightTableBounds",
	compaction:       "(*DB).compactAndWrite",
	tableStats:       "(*DB).collectTableStats",
	blobRewrite:      "(*FileRewriter).CopyBlock",
	lastWrite:        "(*fileBufferedWritable).Finish",
}

// calledBy reports whether a function of Pebble is on the stack. Pebble's events do not say
// which operation found the damage, but that decides which locks are held and what happens
// next.
func calledBy(caller function) bool {
	var stack [128]uintptr
	frames := runtime.CallersFrames(stack[:runtime.Callers(2, stack[:])])
	for {
		frame, hasMore := frames.Next()
		found := strings.HasSuffix(frame.Function, "."+functionNames[caller]) && strings.Contains(frame.Function, "/pebble/v2")
		if found || !hasMore {
			return found
		}
	}
}
