package script

import lua "github.com/yuin/gopher-lua"

// Estimates of the memory that the parts of compiled code take.
const (
	functionBytes    = 832
	instructionBytes = 16
	// namedBytes is the memory of a constant, a variable or a call, excluding the text of its name or value.
	namedBytes = 80
)

// shrink frees the spare capacity of a compiled function and its nested functions, and returns an estimate of the
// remaining memory. The compiler reserves 16 KiB for each function, however short it is.
func shrink(f *lua.FunctionProto) (bytes int) {
	f.Code = exactCopy(f.Code)
	f.Constants = exactCopy(f.Constants)
	f.FunctionPrototypes = exactCopy(f.FunctionPrototypes)
	f.DbgSourcePositions = exactCopy(f.DbgSourcePositions)
	f.DbgLocals = exactCopy(f.DbgLocals)
	f.DbgCalls = exactCopy(f.DbgCalls)
	f.DbgUpvalues = exactCopy(f.DbgUpvalues)

	namedItems := len(f.Constants) + len(f.DbgLocals) + len(f.DbgCalls) + len(f.DbgUpvalues)
	bytes = functionBytes + instructionBytes*len(f.Code) + namedBytes*namedItems
	for _, inner := range f.FunctionPrototypes {
		bytes += shrink(inner)
	}
	return bytes
}

// exactCopy copies a slice without its spare capacity.
func exactCopy[T any](s []T) []T { return append([]T(nil), s...) }
