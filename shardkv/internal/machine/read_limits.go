package machine

// Limits of one page of a scan that is a read; see pageLimits. They may be tuned, unlike those of log entries.
const (
	readKeysDefault = 1_000
	readKeysMax     = 10_000
	// readCountMax can be higher than readKeysMax, because a count does not return the keys.
	readCountMax         = 50_000
	readBytesMax         = 1 << 20
	readExaminedBytesMax = 32 << 20
)

func readPageLimits() pageLimits {
	return pageLimits{keysDefault: readKeysDefault, keysMax: readKeysMax, countMax: readCountMax, bytesMax: readBytesMax, examinedBytesMax: readExaminedBytesMax}
}

// PageLimits returns how many keys, and how many bytes of keys and values, a page may have if a scan asks for the given
// number of keys. The first pair may exceed the bytes.
func PageLimits(keysAsked uint32) (keys, bytes int) {
	return int(readPageLimits().keys(&Span{Limit: uint64(keysAsked)})), readBytesMax
}
