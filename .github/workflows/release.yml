# Attaches the files of `make package` to the release of a tag. CONTRIBUTING.md has the steps of a release.
name: Release

on:
  push:
    tags: ['v*']

permissions:
  contents: read

concurrency:
  group: release-${{ github.ref }}

jobs:
  # It restores no cache, so the packages depend on no earlier run.
  package:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    # A binary needs the glibc that it was built with. Debian 12 has an older one than the runner.
    container:
      image: rust:1.100-bookworm
      volumes:
        - /usr/local/.ghcup:/unused/ghcup
        - /usr/local/lib/android:/unused/android
        - /usr/share/dotnet:/unused/dotnet
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false

      - name: Compare the tag with the version
        run: |
          version=$(sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"$/\1/p' Cargo.toml)
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::The tag is $GITHUB_REF_NAME, but Cargo.toml has version $version. Correct one, and tag again."
            exit 1
          fi

      - uses: ./.github/actions/setup
      - run: make package

      - name: Write the checksums
        working-directory: target/package
        run: sha256sum -- * >../SHA256SUMS && mv ../SHA256SUMS .

      - uses: actions/upload-artifact@v7
        with:
          name: packages
          path: target/package
          if-no-files-found: error
          retention-days: 7

  # Only this job may write to the repository. It runs no code of the project or its dependencies.
  publish:
    needs: package
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: packages
      - run: sha256sum --check SHA256SUMS

      - name: Attach the files to the release
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
        run: |
          tag=$GITHUB_REF_NAME
          if gh release view "$tag" >/dev/null; then
            gh release upload "$tag" --clobber ./*
          else
            flags=(--verify-tag --title "Campanile ${tag#v}")
            flags+=(--notes "See the [changelog]($GITHUB_SERVER_URL/$GH_REPO/blob/$tag/CHANGELOG.md).")
            if [[ $tag == *-* ]]; then flags+=(--prerelease); fi
            gh release create "$tag" "${flags[@]}" ./*
          fi
