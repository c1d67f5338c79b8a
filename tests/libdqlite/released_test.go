package libdqlite

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Each archive has the directories of three killed nodes, and the keys that they had committed.
func TestDirectoriesOfReleasedVersionsContinue(t *testing.T) {
	c := newCluster(t, "released")
	archives, err := filepath.Glob("../testdata/*/libdqlite-killed.tar.gz")
	if err != nil || len(archives) == 0 {
		t.Fatal("no version has an archive", err)
	}
	for _, archive := range archives {
		path, err := filepath.Abs(archive)
		c.check(err)
		c.shell("rm -r 0 1 2 && tar --extract --gzip --xattrs --file '%s'", path)
		c.committed = strings.Fields(c.shell("cat committed"))
		// A member that is gone does not keep the others from raising the format level.
		c.start(0, ringliteLibrary)
		c.start(1, ringliteLibrary)
		c.waitForCommits(3, 0, 1)
		c.start(2, ringliteLibrary)
		c.waitForCommits(3, 0, 1, 2)
		if members := c.verify(2); strings.Count(members, ":9001") != len(c.nodes) {
			t.Fatalf("the members of %s are %s", archive, members)
		}
		for n := range c.nodes {
			c.kill(n)
		}
	}
}

// Writes such an archive to the absolute path in WRITE_ARCHIVE, when a version is released.
func TestWriteTheDirectoriesOfThisVersion(t *testing.T) {
	path := os.Getenv("WRITE_ARCHIVE")
	if path == "" {
		t.Skip("WRITE_ARCHIVE is not set")
	}
	c := newCluster(t, "write")
	c.form(ringliteLibrary)
	c.waitForCommits(10, 0, 1, 2)
	for n := range c.nodes {
		c.kill(n)
	}
	keys := []byte(strings.Join(c.committed, "\n"))
	c.check(os.WriteFile(filepath.Join(c.root, "committed"), keys, 0o600))
	c.shell("tar --create --sparse --hole-detection=raw --xattrs --sort=name --owner=0 --group=0"+
		" --numeric-owner 0 1 2 committed | gzip -9n >'%s'", path)
}
