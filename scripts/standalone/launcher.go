// The launcher is the start of dist/horae. The rest of that file is a zip archive of the program (see pack.py).
//
// The launcher unpacks the archive into a cache directory that is named after the archive's digest, and replaces itself
// with the Python there. The program therefore keeps the process ID, and never reads dist/horae again.
//
// makeself would unpack at every start, and PEX's scies need downloads from GitHub.
package main

import (
	"archive/zip"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"syscall"
	"time"
)

const (
	// Another build stays this long after its last start, so that two builds do not keep deleting each other. This
	// also protects a program that has not yet locked its directory (sitecustomize.py).
	keepUnused = 24 * time.Hour
	// The file system commits concurrent syncs together.
	concurrentWrites = 32
	exitCannotRun    = 126 // as in a shell
	mountNoExec      = 8   // ST_NOEXEC in statfs(2)
)

var digestPattern = regexp.MustCompile(`^[0-9a-f]{32}$`)

// Only the main thread has the parent-death signal that the caller may have set, so that thread must call exec.
func init() { runtime.LockOSThread() }

func main() {
	// Unlike the binary's path, this link still leads to the same file after an upgrade.
	archive, err := zip.OpenReader("/proc/self/exe")
	if err == nil && !digestPattern.MatchString(archive.Comment) {
		err = zip.ErrFormat
	}
	if err != nil {
		fail("cannot read its own file: %v. Check that the download is complete and that /proc is mounted.", err)
	}
	reasons := ""
	for _, cache := range caches() {
		reasons += fmt.Sprintf("  %s: %v\n", filepath.Join(cache.base, cache.name), run(archive, cache))
	}
	fail("cannot unpack itself.\n%sSet HORAE_CACHE_DIR to a writable directory that allows execution.", reasons)
}

func fail(format string, values ...any) {
	fmt.Fprintf(os.Stderr, "Error: horae "+format+"\n", values...)
	os.Exit(exitCannotRun)
}

// A cache is the directory name, created if necessary, in the existing directory base.
type cache struct {
	base, name string
	// The user vouches for base. A Kubernetes volume, for example, is private although everyone may write to it.
	trusted bool
}

// caches returns the places to try, in order.
func caches() (found []cache) {
	perUser := fmt.Sprintf("horae-%d", os.Geteuid())
	if base := os.Getenv("HORAE_CACHE_DIR"); base != "" {
		return []cache{{base, perUser, true}}
	}
	for _, candidate := range []cache{
		{base: os.Getenv("XDG_CACHE_HOME"), name: "horae"},
		{base: os.Getenv("HOME"), name: ".cache/horae"},
		{base: os.TempDir(), name: perUser},
	} {
		if candidate.base != "" {
			found = append(found, candidate)
		}
	}
	return found
}

// run unpacks the archive into the cache and executes the program. It returns only on failure.
func run(archive *zip.ReadCloser, cache cache) error {
	root, err := cache.create()
	if err != nil {
		return err
	}
	held, err := lock(root, syscall.LOCK_EX) // one launcher at a time; exec releases the lock
	if err != nil {
		return err
	}
	defer held.Close()
	build := filepath.Join(root, archive.Comment)
	_, err = os.Stat(build)
	isNew := err != nil
	_ = os.Chtimes(build, time.Now(), time.Now()) // a complete cache may be read-only
	removeUnused(root)
	if err := unpack(archive.File, build); err != nil {
		if isNew {
			os.RemoveAll(build) // the disk may be full
		}
		return err
	}
	// Python finds its library from its first argument. With -I, it ignores the PYTHON* variables, the user's packages
	// and the working directory, so the environment can stay as it is for the programs that Horae starts.
	python := filepath.Join(build, "libexec/horae")
	return syscall.Exec(python, append([]string{python, "-I", "-m", "horae"}, os.Args[1:]...), os.Environ())
}

// create returns the cache's path without symbolic links, or an error if another user could put a program there.
func (c cache) create() (string, error) {
	// Check before creating anything: under sudo, HOME may be another user's.
	base, err := c.resolve(c.base)
	if err != nil {
		return "", err
	}
	if err := os.MkdirAll(filepath.Join(base, c.name), 0o700); err != nil {
		return "", err
	}
	// In a shared directory, another user may have made a link that chooses where files are written and deleted.
	if info, err := os.Lstat(filepath.Join(base, c.name)); err != nil || owner(info) != os.Geteuid() {
		return "", errors.New("it belongs to another user")
	}
	root, err := c.resolve(filepath.Join(base, c.name))
	if err != nil {
		return "", err
	}
	if info, err := os.Lstat(root); err != nil || info.Mode()&0o022 != 0 {
		return "", errors.New("other users can write to it")
	}
	var mount syscall.Statfs_t
	if syscall.Statfs(root, &mount) == nil && mount.Flags&mountNoExec != 0 {
		return "", errors.New("its file system is mounted with noexec")
	}
	return root, nil
}

// resolve returns a directory's real path, or an error if a user besides this one and root could replace its entries.
func (c cache) resolve(path string) (string, error) {
	path, err := filepath.Abs(path)
	if err == nil {
		path, err = filepath.EvalSymlinks(path)
	}
	if err != nil || c.trusted {
		return path, err
	}
	for directory := path; ; directory = filepath.Dir(directory) {
		info, err := os.Lstat(directory)
		if err != nil {
			return "", err
		}
		isShared := info.Mode()&0o022 != 0 && info.Mode()&fs.ModeSticky == 0
		if isShared || owner(info) != 0 && owner(info) != os.Geteuid() {
			return "", fmt.Errorf("other users can write to %s", directory)
		}
		if directory == "/" {
			return path, nil
		}
	}
}

func owner(info fs.FileInfo) int { return int(info.Sys().(*syscall.Stat_t).Uid) }

func lock(path string, how int) (*os.File, error) {
	directory, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(directory.Fd()), how); err != nil {
		directory.Close()
		return nil, fmt.Errorf("cannot lock it: %w", err)
	}
	return directory, nil
}

// removeUnused deletes the builds that are not running and were not started recently. The next start retries failures.
func removeUnused(root string) {
	entries, _ := os.ReadDir(root)
	for _, entry := range entries {
		info, err := entry.Info()
		if err != nil || !digestPattern.MatchString(entry.Name()) || time.Since(info.ModTime()) < keepUnused {
			continue
		}
		if held, err := lock(filepath.Join(root, entry.Name()), syscall.LOCK_EX|syscall.LOCK_NB); err == nil {
			os.RemoveAll(held.Name())
			held.Close()
		}
	}
}

// unpack writes the files that build lacks, whether this is the first start, an earlier one was interrupted, or a
// cleaner of temporary files has deleted some.
func unpack(files []*zip.File, build string) (err error) {
	slots, results, started := make(chan struct{}, concurrentWrites), make(chan error, len(files)), 0
	for _, file := range files {
		path := filepath.Join(build, file.Name)
		if info, err := os.Lstat(path); err == nil && uint64(info.Size()) == file.UncompressedSize64 {
			continue
		}
		started++
		slots <- struct{}{}
		go func(file *zip.File) {
			results <- extract(file, path)
			<-slots
		}(file)
	}
	for ; started > 0; started-- {
		if result := <-results; err == nil {
			err = result
		}
	}
	return err
}

// extract gives a file its name only once it is complete and on disk.
func extract(file *zip.File, path string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	partial := path + ".partial"
	os.Remove(partial)
	err := write(file, partial)
	if err == nil {
		return os.Rename(partial, path)
	}
	if !errors.As(err, new(syscall.Errno)) {
		fail("is damaged: %s: %v. Download it again.", file.Name, err)
	}
	return err
}

func write(file *zip.File, path string) error {
	source, err := file.Open()
	if err != nil {
		return err
	}
	defer source.Close()
	if file.Mode()&fs.ModeSymlink != 0 {
		target, err := io.ReadAll(source)
		if err != nil {
			return err
		}
		return os.Symlink(string(target), path)
	}
	output, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, file.Mode()&0o700)
	if err != nil {
		return err
	}
	defer output.Close()
	if _, err := io.Copy(output, source); err != nil {
		return err
	}
	return output.Sync()
}
