#!/usr/bin/env bash
# An Automation account on Azure starts the staging machines on weekday mornings.
#
# NEVER RUN. Written after Azure's documentation; only its requests were checked, against a fake `az`.
# Run it after `az login`, as someone who may assign roles in the resource group. Another run changes only what differs.
set -euo pipefail
cd "$(dirname "$0")"

group=sharpi-compute-staging # start-machines.ps1 names it too, and the machines
account=staging-autostart
start=08:00
zone=America/Sao_Paulo

scope=$(az group show --name "$group" --query id --output tsv)
location=$(az group show --name "$group" --query location --output tsv)

request() { # METHOD PATH OPTION...
    az rest --method "$1" --url "$scope/providers/Microsoft.Automation/automationAccounts/$account$2?api-version=2024-10-23" "${@:3}"
}

# Azure often answers before it has finished, and `az rest` does not wait for that.
wait_until() { # COMMAND...
    for _ in {1..30}; do
        if "$@" 2>/dev/null; then return; fi
        sleep 10
    done
    "$@" || { echo "Azure did not finish this step within five minutes. Run the script again." >&2; exit 1; }
}

echo "creating the account, with an identity that can only start machines in $group"
identity=$(request put "" --query identity.principalId --output tsv --body '{
    "location": "'"$location"'", "identity": {"type": "SystemAssigned"}, "properties": {"sku": {"name": "Basic"}}}')
role() { # create|update
    az role definition "$1" --output none --role-definition '{
        "Name": "Start machines in '"$group"'",
        "Description": "Sees virtual machines and starts them",
        "Actions": ["Microsoft.Compute/*/read", "Microsoft.Compute/virtualMachines/start/action"],
        "AssignableScopes": ["'"$scope"'"]}'
}
role update 2>/dev/null || role create
assign_role() { # Azure may need a minute until it knows the new identity and the new role
    az role assignment create --output none --role "Start machines in $group" --scope "$scope" \
        --assignee-object-id "$identity" --assignee-principal-type ServicePrincipal
}
wait_until assign_role

echo "publishing the runbook"
# Azure has an environment of its own only for older versions of PowerShell.
request put /runtimeEnvironments/powershell --output none --body '{
    "location": "'"$location"'",
    "properties": {"runtime": {"language": "PowerShell", "version": "7.4"}, "defaultPackages": {"Az": "12.3.0"}}}'
request put /runbooks/start-machines --output none --body '{
    "location": "'"$location"'",
    "properties": {"runbookType": "PowerShell", "runtimeEnvironment": "powershell", "draft": {}}}'
request put /runbooks/start-machines/draft/content --output none \
    --headers Content-Type=text/powershell --body @start-machines.ps1
visible() { LC_ALL=C tr -dc '[:graph:]'; } # Azure may store other line ends
draft_is_there() { [ "$(request get /runbooks/start-machines/draft/content | visible)" = "$(visible <start-machines.ps1)" ]; }
wait_until draft_is_there
request post /runbooks/start-machines/publish --output none
is_published() { [ "$(request get /runbooks/start-machines --query properties.state --output tsv)" = Published ]; }
wait_until is_published

first=$(TZ=$zone date --date="tomorrow $start" --iso-8601=seconds)
echo "the machines will start on weekdays at $start $zone, beginning on $first"
request put /schedules/weekdays --output none --body '{"properties": {
    "startTime": "'"$first"'", "timeZone": "'"$zone"'", "frequency": "Week", "interval": 1,
    "advancedSchedule": {"weekDays": ["Monday", "Tuesday", "Wednesday", "Thursday", "Friday"]}}}'
# Azure gives this link another ID when the runbook changes. With two links, the runbook would run twice.
link=$(request get /jobSchedules --output tsv \
    --query "value[?properties.runbook.name=='start-machines' && properties.schedule.name=='weekdays'].id")
[ -n "$link" ] || request put "/jobSchedules/$(cat /proc/sys/kernel/random/uuid)" --output none --body '{"properties": {
    "runbook": {"name": "start-machines"}, "schedule": {"name": "weekdays"}}}'
