package rdb

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
)

// The opcodes that a file can have in place of a value type.
const (
	// opSlotInfo is followed by three numbers.
	opSlotInfo = 244
	// opFunction is followed by the source of a function library.
	opFunction = 245
	// opModuleData is followed by a module's ID and its data.
	opModuleData = 247
	// opIdle is followed by the idle time of the next key, as a number.
	opIdle = 248
	// opFrequency is followed by the access frequency of the next key, in one byte.
	opFrequency = 249
	// opField is followed by the name and the value of a metadata field.
	opField = 250
	// opSizes is followed by two numbers.
	opSizes = 251
	// opExpiry is followed by the expiry of the next key: 8 bytes, in unix ms.
	opExpiry = 252
	// opExpirySecs is followed by the expiry of the next key: 4 bytes, in unix seconds.
	opExpirySecs = 253
	// opDatabase is followed by the database number of the following keys.
	opDatabase = 254
	opEnd      = 255
	// typeModuleKey is the type of a module's value, which consists of a type ID and the module's data.
	typeModuleKey = 7
)

const (
	headerBytes   = 9
	checksumBytes = 8
	// fileVersionMin is the first version of the format that has a checksum.
	fileVersionMin = 5
)

// ErrDamaged means that a file is corrupt or truncated.
var ErrDamaged = errors.New("damaged or cut off")

// File is an RDB file: all keys of a server.
type File struct {
	// body holds the bytes between the header and the checksum.
	body    []byte
	version uint16
}

// OpenFile verifies the header and the checksum of a file. It retains data.
func OpenFile(data []byte) (*File, error) {
	version, err := readHeader(data)
	if err != nil {
		return nil, err
	}
	end := len(data) - checksumBytes
	// A server with "rdbchecksum no" writes 0.
	if sum := binary.LittleEndian.Uint64(data[end:]); sum != 0 && sum != checksum(data[:end]) {
		return nil, fmt.Errorf("%w: its checksum is wrong", ErrDamaged)
	}
	// A crash may leave zeros at the end of the file, which look like a disabled checksum. So check the end mark too.
	if data[end-1] != opEnd {
		return nil, fmt.Errorf("%w: it has no end mark", ErrDamaged)
	}
	return &File{body: data[headerBytes:end], version: version}, nil
}

// readHeader returns the version of a file.
func readHeader(data []byte) (uint16, error) {
	header := data[:min(len(data), headerBytes)]
	digits, hasMagic := bytes.CutPrefix(header, []byte("REDIS"))
	if !hasMagic {
		digits, hasMagic = bytes.CutPrefix(header, []byte("VALKEY"))
	}
	version, err := strconv.ParseUint(string(digits), 10, 16)
	switch {
	case !hasMagic:
		return 0, errors.New("not an RDB file: it does not begin with REDIS or VALKEY")
	case err != nil || len(data) <= headerBytes+checksumBytes:
		return 0, fmt.Errorf("%w: it has no complete header and checksum", ErrDamaged)
	case version < fileVersionMin:
		return 0, fmt.Errorf("version %d of the RDB format is too old: load and save it with a later Redis", version)
	}
	return uint16(version), nil
}

// Key is a key in a file. It may share memory with the file.
type Key struct {
	Database uint64
	Name     []byte
	// Expires is the expiry in unix ms, or 0 if there is none.
	Expires int64
	Value   Value
	// Refusal says why the value cannot be stored. If it is set, Value is empty.
	Refusal string
	// End is the file offset of the byte after the key's entry.
	End int64
}

// Extras describes the contents of a file other than keys.
type Extras struct {
	// Libraries holds the first line of each function library.
	Libraries []string
	// Modules names the modules that have stored data outside of keys, such as index definitions.
	Modules []string
	// Database is the database that is selected when the master's replication stream continues after this file.
	Database uint64

	// HasSlots is true if the file says that it is from a node of a Redis Cluster. Files from before Redis 7.4 never
	// say so.
	HasSlots bool
}

// Walk visits the keys in the order of the file, until visit returns an error. Like a server, it leaves out empty
// collections. It fails at a type that it does not know, because it cannot find the end of such a value.
func (f *File) Walk(visit func(*Key) error) (Extras, error) {
	extras, trailingBytes, err := f.walk(visit)
	if err == nil && trailingBytes > 0 {
		err = fmt.Errorf("%w: %d bytes follow its end mark", ErrDamaged, trailingBytes)
	}
	return extras, err
}

// walk reads up to the first end mark, and returns how many bytes of the body are left.
func (f *File) walk(visit func(*Key) error) (extras Extras, trailingBytes int, err error) {
	d := decoder{rest: f.body, limits: Limits{Bytes: math.MaxInt}}
	var k Key
	for {
		entryOffset := f.offset(&d)
		switch op := d.byte(); op {
		case opEnd:
			return extras, len(d.rest), nil
		case opDatabase:
			k.Database = d.number()
		case opExpiry:
			k.Expires = max(d.time(), 1)
		case opExpirySecs:
			k.Expires = max(1000*signedInt(d.take(4)), 1)
		case opSlotInfo, opFunction, opModuleData, opIdle, opFrequency, opField, opSizes:
			err = d.readMetadata(op, &extras)
		default:
			err = f.readKey(&d, op, &k)
			if err == nil && d.fault == "" && (k.Refusal != "" || !k.Value.isEmpty()) {
				err = visit(&k)
			}
			k = Key{Database: k.Database}
		}
		if err != nil {
			return extras, 0, err
		}
		if d.fault != "" {
			return extras, 0, fmt.Errorf("%w: what begins at byte %d is malformed", ErrDamaged, entryOffset)
		}
	}
}

func (f *File) offset(d *decoder) int64 { return int64(headerBytes + len(f.body) - len(d.rest)) }

// readKey reads the name and the value of a key.
func (f *File) readKey(d *decoder, valueType byte, k *Key) error {
	k.Name = d.string()
	d.refusalReason = ""
	switch {
	case d.fault != "":
	case valueType == typeModuleKey:
		k.Refusal = "it has the type " + d.skipModule() + " of a module"
	case !isKnownTypeIn(valueType, f.version):
		d.fail(unknownType(valueType))
	default:
		if v := d.checkedValue(valueType); d.refusalReason == "" {
			k.Value = v
		} else {
			k.Refusal = d.refusalReason
		}
	}
	if d.fault != "" && d.fault == unknownType(valueType) {
		return fmt.Errorf("the key %.200q of database %d has a value of type %d, which Flotilla cannot store",
			k.Name, k.Database, valueType)
	}
	k.End = f.offset(d)
	return nil
}

// readMetadata reads the operands of a metadata opcode.
func (d *decoder) readMetadata(op byte, extras *Extras) (err error) {
	switch op {
	case opFunction:
		firstLine, _, _ := bytes.Cut(d.string(), []byte("\n"))
		extras.Libraries = append(extras.Libraries, string(firstLine[:min(len(firstLine), 200)]))
	case opModuleData:
		if name := d.skipModule(); !slices.Contains(extras.Modules, name) {
			extras.Modules = append(extras.Modules, name)
		}
	case opField:
		switch name, value := d.string(), d.string(); {
		case d.fault != "":
		case string(name) == "repl-stream-db":
			extras.Database, err = streamDatabase(string(value))
		case string(name) == "slot-info":
			// Valkey writes this instead of opSlotInfo.
			extras.HasSlots = true
		}
	case opFrequency:
		d.byte()
	case opIdle:
		d.number()
	case opSizes:
		// Here and below, d.id only serves to skip two numbers.
		d.id()
	case opSlotInfo:
		extras.HasSlots = true
		d.id()
		d.number()
	}
	return err
}

// streamDatabase parses the field repl-stream-db, the selected database of a master's replication stream. It is a C int
// in canonical decimal form. -1 means that none is selected. The stream then begins with a SELECT, and the result is 0.
func streamDatabase(text string) (uint64, error) {
	n, err := strconv.ParseInt(text, 10, 32)
	if err != nil || n < -1 || strconv.FormatInt(n, 10) != text {
		return 0, fmt.Errorf("%w: repl-stream-db is %.40q, want the number of a database", ErrDamaged, text)
	}
	return uint64(max(n, 0)), nil
}

// skipModule skips a module's data, and returns the name of its type. The data begins with an ID, which consists of
// nine 6-bit letters and a 10-bit version. Each value after that is preceded by a type tag.
func (d *decoder) skipModule() string {
	const letters = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
	id := d.number()
	name := make([]byte, 9)
	for i := range name {
		name[i] = letters[id>>(58-6*i)&63]
	}
	for {
		switch d.number() {
		case 0:
			// This is the end tag. The decoder also returns 0 after an error.
			return string(name)
		case 1, 2:
			// Both tags mark integers.
			d.number()
		case 3:
			d.take(4)
		case 4:
			d.take(8)
		case 5:
			d.string()
		default:
			d.fail(errFormat)
		}
	}
}
