# Packs a tree of files that build.sh has prepared.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none
%global _binary_payload w9.zstdio
%global _build_name_fmt %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm
%global _buildhost localhost
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1

Name: milepost
Version: %{package_version}
Release: %{package_revision}
Summary: %{package_summary}
License: %{package_license}
Requires: ca-certificates
Requires: systemd
Requires(post,preun): systemd

%description
%(echo "%{package_description}" | fold -s -w 76)

%install
cp -a %{package_files}/. %{buildroot}
mv %{buildroot}/usr/share/zsh/vendor-completions %{buildroot}/usr/share/zsh/site-functions

%post -f %{package_scripts}/after_install
%preun -f %{package_scripts}/before_remove

%files
/usr/bin/milepost*
/usr/lib/systemd/system/milepost.service
/usr/lib/sysusers.d/milepost.conf
%dir /etc/milepost
%config(noreplace) /etc/milepost/milepost.toml
%config(noreplace) /etc/milepost/environment
/usr/share/bash-completion/completions/milepost
/usr/share/fish/vendor_completions.d/milepost.fish
/usr/share/zsh/site-functions/_milepost
%doc /usr/share/man/man1/milepost.1.gz
%doc /usr/share/doc/milepost
